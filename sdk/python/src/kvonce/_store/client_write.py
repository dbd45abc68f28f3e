"""The three ways in which a client's write is applied at most once.

A new write gets a sequence number in the process's shared registration. If it stays unresolved, it
is never acknowledged, so the cluster keeps its response for a repeat with its error's ticket. A
write with any other idempotency key is stored under that key.
"""

import os
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Generic, Protocol, TypeVar

import httpx

from .._encoding import idempotency_header
from .._errors import KvonceError, Outcome, OutcomeUnknownError, UnavailableError
from .._lifetime import FORKED, now
from .cluster import Cluster, History, Request
from .fallback_log import fallback_log
from .flow import Flow, Sleep
from .identity import Identity, Position, is_over, random_hex, review, typed
from .request_size import check_size
from .shared_registration import current_registration
from .ticket import VOID_TICKET, Ticket, parse_ticket, resembles_ticket

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)

_ACKNOWLEDGMENT_TIMEOUT = 1.0  # the write has succeeded, so an outage must not delay its result
# Another copy of this process, such as one resumed from the same snapshot, has used the number.
_NUMBER_TAKEN = ("SEQUENCE_REUSED", "STALE_SEQUENCE")
# With the outcome "not_applied", the log has decided that the write never runs under its number.
_NEVER_RUNS = ("CLIENT_EXPIRED", "CANCELLED")
# These attempts did not run, but they say nothing about earlier ones.
_NOT_OURS = ("WRONG_CLUSTER", "WRONG_SECRET", "SEQUENCE_REUSED")


def send_write(cluster: Cluster, write: Request[T], key: str | None, timeout: float, *, conditional: bool) -> Flow[T]:
    """Send a write. It is `conditional` if only its response shows whether it changed anything."""
    call: _Call[T]
    if key is None:
        call = _NewWrite(cluster, write, conditional)
    elif resembles_ticket(key):
        call = _Repeat(cluster, write, key, conditional)
    else:
        call = _KeyedWrite(cluster, write, key)
    try:
        return (yield from call.run(timeout))
    except KvonceError as error:
        error.idempotency_key = call.key()
        raise
    except BaseException as interruption:  # such as CancelledError, which must keep its type
        key, outcome = call.key(), call.outcome
        vars(interruption).update(idempotency_key=key, outcome=outcome)
        interruption.add_note(f"The kvonce write with idempotency key {key} has the outcome {outcome}.")
        raise


class _Call(Protocol[T_co]):
    outcome: Outcome  # if it is interrupted now

    def run(self, timeout: float) -> Flow[T_co]: ...

    def key(self) -> str:
        """Return the idempotency key with which the caller can repeat the write."""


class _KeyedWrite(Generic[T]):
    """A write with the caller's key. An earlier call may have used it, so this one speaks only for itself."""

    outcome: Outcome = "unknown"

    def __init__(self, cluster: Cluster, write: Request[T], key: str) -> None:
        self._cluster, self._key = cluster, key
        self._request = replace(_with_key(write, key), unsent_outcome="refused")

    def key(self) -> str:
        return self._key

    def run(self, timeout: float) -> Flow[T]:
        return self._cluster.call(self._request, timeout)


class _Repeat(Generic[T]):
    """Sends a write again under the number in its ticket.

    It never falls back to a key, because the write may have run and failed, as a declined debit does.
    """

    outcome: Outcome = "unknown"

    def __init__(self, cluster: Cluster, write: Request[T], ticket: str, conditional: bool) -> None:
        self._cluster, self._ticket, self._conditional = cluster, ticket, conditional
        self._write = replace(write, unsent_outcome="refused")

    def key(self) -> str:
        return self._ticket

    def run(self, timeout: float) -> Flow[T]:
        ticket = parse_ticket(self._ticket)
        if outcome := ticket.recorded_outcome():
            gone = KvonceError("the write has finished, and its response is gone", "ANSWER_GONE", outcome)
            raise self._explain(gone)
        position = Position(ticket.sequence, ticket.first_outstanding)
        attempts = _Attempts(ticket.identity, self._write, ticket.salt, lambda: position)
        try:
            return (yield from attempts.run(self._cluster, timeout))
        except KvonceError as error:
            raise self._explain(error) from error.__cause__

    def _explain(self, error: KvonceError) -> KvonceError:
        if error.outcome == "applied":
            return _without_response(error, self._conditional)
        if error.code == "SEQUENCE_REUSED":
            return _unknown(error, "the arguments differ from those of the call that this idempotency key belongs to")
        if error.outcome != "not_applied" and _ends_registration(error):
            return _unknown(error, "the write may have been applied, and no repeat can find out")
        return error


class _UnusableError(Exception):
    """The registration became unusable while the write was queued."""


class _NotTakenError(Exception):
    """The registry cannot take the write, which has not run and never will under a number."""


class _NewWrite(Generic[T]):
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
        if not (registration.identity or registration.rejection):
            yield from registration.register(self._cluster, self._remaining(), self._check_process)
        if not registration.identity:
            raise _NotTakenError(registration.rejection)
        attempts = _Attempts(registration.identity, self._write, self._salt, self._position)
        sent = now()
        try:
            result = yield from attempts.run(self._cluster, self._remaining())
        except KvonceError as error:
            raise self._judge(error, attempts) from error.__cause__
        except BaseException:
            self._leave_unresolved()
            raise
        self._applied = True
        self.outcome = "unknown" if self._conditional else "applied"
        if registration.settle_success(self._sequence, sent, attempts.response_bytes):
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

    def _judge(self, error: KvonceError, attempts: "_Attempts[T]") -> Exception:
        """Update the registration after a failure, and return the exception to raise."""
        maybe_applied_earlier = attempts.history.maybe_applied
        if _ends_registration(error):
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
            return _unknown(error, "another copy of this process may have used the write's sequence number")
        return _without_response(error, self._conditional)

    def _judge_not_applied(self, error: KvonceError, attempts: "_Attempts[T]") -> Exception:
        self._registration.settle(self._sequence)
        if error.code in _NEVER_RUNS:
            self._drop_number()
            return _NotTakenError(attempts.full_quota or error.message)
        if attempts.history.rejected:
            self._applied = False  # a repeat must not give a declined write a second chance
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
            yield from self._cluster.call(identity.own_request("keepalive", stamp, protected=True), timeout)
        yield Sleep(0)  # a cancellation that was deferred must arrive here, to get the write's ticket

    def _send_keyed(self) -> Flow[T]:
        self._check_process()
        timeout = self._remaining()
        self.outcome = "unknown"
        return self._cluster.call(_with_key(self._write, self._salt), timeout)

    def _remaining(self) -> float:
        remaining = self._deadline - time.monotonic()
        if remaining <= 0:
            raise UnavailableError("timed out before the write could be sent", "UNAVAILABLE", "not_applied")
        return remaining

    def _check_process(self) -> None:
        """Stop a call that a forked child has inherited, as it does under gevent. The parent continues it."""
        if self._pid != os.getpid():
            raise OutcomeUnknownError(f"the call cannot continue: {FORKED}", "CLIENT_CLOSED")


class _Attempts(Generic[T]):
    """One call's attempts at a sequenced write. Unlike a session's, they never wait for the registry."""

    def __init__(self, identity: Identity, write: Request[T], salt: str, position: Callable[[], Position]) -> None:
        self.response_bytes = 0
        self.full_quota = ""  # the error that made it cancel the write
        self._write, self._position = write, position
        self._request = identity.write_request(replace(write, parse=self._parse), salt, self._next_position)
        self._request.review = self._review
        self.history = History(self._request)

    def run(self, cluster: Cluster, timeout: float) -> Flow[T]:
        return cluster.call(self._request, timeout, self.history)

    def _next_position(self) -> Position:
        return self._position()._replace(cancels=bool(self.full_quota))

    def _parse(self, response: httpx.Response) -> T:
        self.response_bytes = len(response.content)
        return self._write.parse(response)

    def _review(self, problem: KvonceError, response: httpx.Response) -> KvonceError:
        if problem.code == "WRONG_CLUSTER":
            problem.status = 410  # final, because the endpoints may now belong to a new cluster
        if problem.code == "ANSWERS_FULL":
            self.full_quota = problem.message  # an unresolved write can keep it full for a whole TTL
        return review(problem, response)


def _with_key(write: Request[T], key: str) -> Request[T]:
    return replace(write, headers={"Idempotency-Key": idempotency_header(key)})


def _ends_registration(error: KvonceError) -> bool:
    return is_over(error) or error.code in _NUMBER_TAKEN


def _without_response(error: KvonceError, conditional: bool) -> KvonceError:
    """Return the error for a write that has run, but whose response is gone."""
    if conditional:
        return _unknown(error, "the write has run, but no repeat can find out whether its condition held")
    return typed(error)


def _unknown(error: KvonceError, reason: str) -> KvonceError:
    return OutcomeUnknownError(f"{reason}: {error.message}", error.code, status=error.status)
