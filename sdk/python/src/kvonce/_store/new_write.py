"""A write without an idempotency key.

It gets a sequence number in the process's shared registration. If it stays unresolved, it is never
acknowledged, so the cluster keeps its response for a repeat with its error's ticket.
"""

import os
import time
from contextlib import suppress
from typing import Generic, TypeVar

from .._errors import KvonceError, Outcome, OutcomeUnknownError, UnavailableError
from .._lifetime import FORKED, now
from .cluster import Cluster, Request
from .default_attempts import Attempts, ends_registration, unknown, without_response
from .fallback_log import fallback_log
from .flow import Flow, Sleep
from .identity import Identity, Position, random_hex
from .keyed_write import with_key
from .request_size import check_size
from .shared_registration import current_registration
from .ticket import VOID_TICKET, Ticket

T = TypeVar("T")

_ACKNOWLEDGMENT_TIMEOUT = 1.0  # the write is decided, so an outage must not delay its result
# With the outcome "not_applied", the log has decided that the write never runs under its number.
_NEVER_RUNS = ("CLIENT_EXPIRED", "CANCELLED")
# These attempts did not run, but they say nothing about earlier ones.
_NOT_OURS = ("WRONG_CLUSTER", "WRONG_SECRET", "SEQUENCE_REUSED")


class _UnusableError(Exception):
    """The registration became unusable while the write was queued."""


class _NotTakenError(Exception):
    """The registry cannot take the write, which has not run and never will under a number."""


class NewWrite(Generic[T]):
    """A write without a key. Its salt doubles as the key if the registry cannot take it."""

    def __init__(self, cluster: Cluster, write: Request[T], conditional: bool) -> None:
        self.outcome: Outcome = "not_applied"
        self._cluster, self._write, self._conditional = cluster, write, conditional
        self._salt = random_hex()
        self._pid = os.getpid()
        self._deadline = 0.0
        self._registration = current_registration(cluster.scope)
        self._sequence = 0  # while the write has a number under which it may have run
        self._applied: bool | None = None  # once the log has decided it

    def key(self) -> str:
        if self._pid != os.getpid():
            return VOID_TICKET
        identity = self._registration.identity
        if not (identity and self._sequence):
            return self._salt
        ticket = Ticket(identity, self._sequence, self._registration.first_outstanding(), self._salt)
        return str(ticket if self._applied is None else ticket.acknowledged(applied=self._applied))

    def run(self, timeout: float) -> Flow[T]:
        check_size(self._write.target, self._write.body, "not_applied")  # before it registers
        self._deadline = time.monotonic() + timeout
        while True:
            try:
                return (yield from self._send_registered())
            except _UnusableError:
                self._registration = current_registration(self._cluster.scope)
            except _NotTakenError as cause:
                fallback_log.note(str(cause))
                break
        return (yield from self._send_keyed())

    def _send_registered(self) -> Flow[T]:
        registration = self._registration
        if registration.is_pending:
            yield from registration.await_other_request(self._cluster, self._remaining())
        if registration.is_pending:
            yield from registration.register(self._cluster, self._remaining(), self._check_process)
        if not registration.identity:
            raise _NotTakenError(registration.rejection)
        attempts = Attempts(registration.identity, self._write, self._salt, self._position)
        sent = now()
        try:
            result = yield from attempts.run(self._cluster, self._remaining())
        except KvonceError as error:
            failure = self._judge(error, attempts)
            if attempts.history.rejected and registration.needs_acknowledgment():
                yield from self._acknowledge(registration.identity)
            raise failure from error.__cause__
        except BaseException:
            self._leave_unresolved()
            raise
        self._applied = True
        self.outcome = "unknown" if self._conditional else "applied"
        registration.settle_success(self._sequence, sent, attempts.response_bytes)
        if registration.needs_acknowledgment():
            yield from self._acknowledge(registration.identity)
        return result

    def _position(self) -> Position:
        """Number the write when it leaves the client's queue, so that a queued write needs no ticket."""
        self._check_process()
        if not self._sequence:
            sequence = self._registration.assign()
            if sequence is None:
                raise _UnusableError
            self._sequence, self.outcome = sequence, "unknown"
        return Position(self._sequence, self._registration.first_outstanding())

    def _judge(self, error: KvonceError, attempts: Attempts[T]) -> Exception:
        """Update the registration after a failure, and return the exception to raise."""
        maybe_applied_earlier = attempts.history.maybe_applied
        if ends_registration(error):
            self._registration.retire()
        if error.outcome == "not_applied":
            return self._judge_not_applied(error, attempts)
        if error.code in _NOT_OURS and not maybe_applied_earlier:
            self._drop_number()
            return _NotTakenError(error.message)
        self._leave_unresolved()
        if error.outcome != "applied":
            return error
        if not maybe_applied_earlier:
            return unknown(error, "another copy of this process may have used the write's sequence number")
        return without_response(error, self._conditional)

    def _judge_not_applied(self, error: KvonceError, attempts: Attempts[T]) -> Exception:
        self._registration.settle(self._sequence)
        if error.code in _NEVER_RUNS:
            self._drop_number()
            return _NotTakenError(attempts.full_quota or error.message)
        if attempts.history.rejected:
            self._applied = False  # a repeat must not give a declined write a second chance
            self.outcome = "not_applied"
        else:
            self._drop_number()
        return error

    def _drop_number(self) -> None:
        self._sequence, self.outcome = 0, "not_applied"

    def _leave_unresolved(self) -> None:
        if self._sequence:
            self._registration.note_unresolved()

    def _acknowledge(self, identity: Identity) -> Flow[None]:
        def stamp() -> str:
            self._check_process()
            return f"&first_outstanding={self._registration.first_outstanding()}"

        with suppress(KvonceError):  # the response then lasts until the next write, or the TTL
            timeout = min(self._remaining(), _ACKNOWLEDGMENT_TIMEOUT)
            yield from self._cluster.call(identity.own_request("keepalive", stamp), timeout)
        yield Sleep(0)  # a cancellation that was deferred must arrive here, to get the write's ticket

    def _send_keyed(self) -> Flow[T]:
        self._check_process()
        timeout = self._remaining()
        self.outcome = "unknown"
        return self._cluster.call(with_key(self._write, self._salt), timeout)

    def _remaining(self) -> float:
        remaining = self._deadline - time.monotonic()
        if remaining <= 0:
            raise UnavailableError("timed out before the write could be sent", "UNAVAILABLE", "not_applied")
        return remaining

    def _check_process(self) -> None:
        """Stop a call that a forked child has inherited, as it does under gevent. The parent continues it."""
        if self._pid != os.getpid():
            raise OutcomeUnknownError(f"the call cannot continue: {FORKED}", "CLIENT_CLOSED")
