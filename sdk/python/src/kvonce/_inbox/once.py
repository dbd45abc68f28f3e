"""The flows that deliver a message: `process`, and the acquisition of a grant for `once`."""

import logging
import math
import shlex
import time
import uuid
from dataclasses import replace
from functools import partial

from .._encoding import Json, dump_json
from .._errors import InProgressError, KvonceError, OutcomeUnknownError, UnavailableError, UncertainError
from .._result import Receipt, txn_of
from .._store.cluster import Request, backoff
from .._store.flow import Flow, Sleep, Spawn
from .grant import Grant
from .lease_length import lease_request, with_lease
from .message import Message, check_completed

_log = logging.getLogger("kvonce")

_DISOWN_TIMEOUT = 5.0
_ORPHAN_PAUSE = 0.5
_ORPHAN_TIMEOUT = 10.0  # a busy cluster would respond to no shorter call
_MIN_ORPHAN_PERIOD = 60.0  # the default lease; a shorter one may start only after a stall
_MIN_PATIENCE = 0.25
_MAX_POLL_DELAY = 0.5


def process(message: Message, txn: Json) -> Flow[Receipt[None]]:
    """Record the message and apply its transaction, in one request."""
    message.policy.cluster.check_open()
    return (yield from message.policy.cluster.call(process_request(message, txn), message.policy.timeout))


def process_request(message: Message, txn: Json) -> Request[Receipt[None]]:
    body = dump_json(message.content_fields | txn)
    request = Request("process", "POST", message.target("process"), lambda reply: receipt_of(reply.json()), body)
    request.unsent_outcome = "refused"  # another delivery may have been applied
    return request


def receipt_of(response: Json) -> Receipt[None]:
    """Read the response to `process`. Raise ValueError if it is malformed."""
    check_completed(response)
    return Receipt(None, response["status"] != "processed", txn_of(response))


def acquire(message: Message) -> Flow[Grant | Json]:
    """Get a grant or the response to a duplicate, and wait if another worker holds the lease."""
    message.policy.cluster.check_open()
    deadline = time.monotonic() + message.policy.wait
    polls = 0
    while True:
        try:
            return (yield from _begin_with_live_lease(message))
        except InProgressError as error:
            if error.stopped or time.monotonic() >= deadline:
                raise
        yield Sleep(max(0, min(backoff(polls, _MAX_POLL_DELAY), deadline - time.monotonic())))
        polls += 1


def _begin_with_live_lease(message: Message) -> Flow[Grant | Json]:
    """A first grant that is lost to a delay is always replaced, because the next lease may be longer."""
    deadline = time.monotonic() + message.policy.timeout
    lost_grants = 0
    while lost_grants < 2 or time.monotonic() < deadline:
        grant = yield from with_lease(message.policy, partial(_begin, message))
        if not isinstance(grant, Grant):
            return grant
        if grant.lease.remaining() > 0:
            yield from grant.check_crashes()
            return grant
        yield from grant.give_back()
        lost_grants += 1
    raise UnavailableError("the lease expired before the grant arrived; use a longer one", "LEASE_OVER", "not_applied")


def _begin(message: Message, lease_ms: int) -> Flow[Grant | Json]:
    request = lease_request(message, "begin", message.begin_fields(str(uuid.uuid4()), lease_ms), protected=False)
    if lease_ms:  # if a response is lost, the retry must arrive before the lease expires
        request.patience = max(lease_ms / 3000, _MIN_PATIENCE)
    grant = None
    try:
        response = yield from message.policy.cluster.call(request, message.policy.timeout)
        if response["status"] != "granted":
            return check_completed(response)
        grant = Grant(message, response, request.sent_at)
        yield from grant.renew_if_late()
    except GeneratorExit:
        raise
    except BaseException as error:
        known = isinstance(error, KvonceError) and not isinstance(error, OutcomeUnknownError)
        if isinstance(error, KvonceError):
            _explain(message, error)
        if grant:
            yield from grant.give_back()
        elif not known and request.sent_at < math.inf:
            yield from _Orphan(message, request).give_back()
        raise
    return grant


class _Orphan:
    """The grant that an unanswered begin may acquire, even after `once` has failed.

    Left to expire, it would make the message uncertain. Repeating the request with the same owner
    reveals its fencing token. No function ever runs under that owner, so "not sent" is always true.
    """

    def __init__(self, message: Message, begin: Request[Json]) -> None:
        self._message = message
        self._begin = begin
        self._grant: Grant | None = None

    def give_back(self) -> Flow[None]:
        timeout = min(self._message.policy.timeout, _DISOWN_TIMEOUT)
        if not (yield from self._try(replace(self._begin, protected=True), timeout)):
            yield Spawn(self._keep_trying())

    def _keep_trying(self) -> Flow[None]:
        policy = self._message.policy
        deadline = time.monotonic() + max(policy.lease_ms / 1000, _MIN_ORPHAN_PERIOD)
        # A node that resumes may apply a queued begin just after the first success.
        successes = 0
        while successes < 2 and time.monotonic() < deadline:
            yield Sleep(_ORPHAN_PAUSE)
            if policy.cluster.closed:
                return
            successes += yield from self._try(self._begin, _ORPHAN_TIMEOUT)

    def _try(self, begin: Request[Json], timeout: float) -> Flow[bool]:
        """Report whether the owner now holds no grant."""
        if self._grant is None:
            try:
                response = yield from self._message.policy.cluster.call(begin, timeout)
            except KvonceError as error:
                _log.debug("found no grant to return for message %r: %s", self._message.label, error)
                return error.status in (409, 422)
            if response["status"] != "granted":
                return True
            self._grant = Grant(self._message, response, begin.sent_at)
        if (yield from self._grant.give_back(persist=False)):
            self._grant = None
        return self._grant is None


def _explain(message: Message, error: KvonceError) -> None:
    """Add what the cluster cannot know to the error of begin."""
    error.needs_dead_letter |= error.status == 413  # Every redelivery has the same key and body.
    if isinstance(error, UncertainError):
        names = shlex.join(name.decode(errors="backslashreplace") for name in (message.policy.consumer, message.key))
        error.message += f"; check the side effect, then run `kvclient inbox resolve {names}`"
        error.message += " with --applied --result JSON, or with --not-applied"
    elif isinstance(error, OutcomeUnknownError):
        error.message = f"the function did not run, because its lease was not confirmed: {error.message}"
    else:
        for field, option in (("lease_ms", "lease"), ("span_ms", "idempotency_window")):
            if field in error.message:
                error.message += f"; {field} is the option {option}, which is in seconds"
    error.args = (error.message,)
