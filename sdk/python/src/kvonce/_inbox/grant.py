"""The flows of a grant: renew it, and record how its function ended."""

import functools
import logging
from collections.abc import Callable
from typing import Any, TypeVar

from .._encoding import Json, bytes_field
from .._errors import (
    Declined,
    GiveUp,
    HandlerError,
    KvonceError,
    LeaseLostError,
    NotSent,
    OutcomeUnknownError,
    RetryLater,
    UnavailableError,
    UncertainError,
    is_retry_later,
)
from .._nesting import Nesting, handler_error, mark_handled
from .._result import Codec, Receipt, no_result, txn_of
from .._store.flow import Flow, Sleep, Spawn
from .._txn import StagedTxn
from .lease import Attempt, Lease
from .lease_length import lease_request, with_lease
from .message import COMPLETED, Message, check_completed

T = TypeVar("T")

_log = logging.getLogger("kvonce")

_RETRY_PAUSE = 0.5
_SLOW_FUNCTION = 300  # A function that hangs would otherwise keep its lease forever, without a trace.
_MAX_REASON_BYTES = 1024
_TOO_LARGE = ("RESULT_TOO_LARGE", "REQUEST_TOO_LARGE", "COMMAND_TOO_LARGE")
_GRANT_ENDED = ("FENCED", "DEAD", "STALE", "UNCERTAIN")
# The statuses with which the cluster rejects a transaction. The first group is the message's fault.
_TXN_FAILED = (400, 409, 412, 413)
_TXN_BLOCKED = (403, 501, 507)


class Grant:
    """The right to run the function for a message. End it with complete, fail or give_back."""

    def __init__(self, message: Message, response: Json, sent_at: float) -> None:
        self.lease = Lease(sent_at, response["lease_ms"] / 1000)
        self.ended = False
        self.fenced = False  # a renewal has shown that the cluster will not accept a result
        self._message = message
        self._policy = message.policy
        self._txn = StagedTxn()
        self._failures = response.get("failures", 0)
        self._crashes = response.get("crashes", 0)
        self._nesting = Nesting()
        self._renewable = True
        self._slow = False
        key = response.get("downstream_key") or message.downstream_key()
        maybe_sent = response.get("maybe_sent", False)
        self.attempt = Attempt(key, response["fence"], response["attempts"], maybe_sent, self.lease, self._txn)

    def renew(self) -> Flow[float | None]:
        """Try to extend the lease. Return the delay until the next renewal, or None for no more."""
        if not self._slow and (age := self.lease.age()) > _SLOW_FUNCTION:
            self._slow = True
            _log.warning("the function for message %r is still running after %.0f s", self._message.label, age)
        extended = yield from self._extend_in_time(protected=True)
        if not self._renewable or self.lease.remaining() == 0:
            return None
        return max(0.001, self.lease.until_renewal() if extended else self.lease.remaining() / 3)

    def renew_if_late(self) -> Flow[None]:
        """Started on the remainder of a lease, the function might be stopped after a side effect."""
        if self.lease.until_renewal() > 0:
            return
        extended = yield from self._extend_in_time(protected=False)
        if not extended and self._renewable:
            self.lease.end()

    def reclaim(self) -> Flow[bool]:
        """Extend an expired lease in the cluster, to keep other workers out. It stays lost here."""
        return self._extend(self._policy.timeout, protected=True)

    def _extend_in_time(self, *, protected: bool) -> Flow[bool]:
        timeout = min(self.lease.remaining(), self._policy.timeout)
        return timeout > 0 and (yield from self._extend(timeout, protected=protected))

    def _extend(self, timeout: float, *, protected: bool) -> Flow[bool]:
        def send(lease_ms: int) -> Flow[tuple[Json, float]]:
            fields = {"fence": self.attempt.fence, "lease_ms": lease_ms}
            request = lease_request(self._message, "extend", fields, protected=protected)
            return (yield from self._policy.cluster.call(request, timeout)), request.sent_at

        try:
            response, sent_at = yield from with_lease(self._policy, send)
        except KvonceError as error:
            if error.code == "NOT_EXTENDED":  # the lease remains valid until its deadline
                self._renewable = False
            elif error.status == 409:
                self.fenced = error.code != "UNCERTAIN"
                self.lease.end(error.code, error.message)
            elif self.lease.remaining() > 0:
                _log.warning("cannot renew the lease on message %r: %s", self._message.label, error)
            return False
        if response["status"] == "granted":
            self.lease.prolong(sent_at, response["lease_ms"] / 1000)
            return True
        if response["status"] in COMPLETED:
            self.fenced = True
            self.lease.end("FENCED", "the message was completed by another caller")
        return False

    def is_declined_by(self, error: BaseException) -> bool:
        return isinstance(error, Declined) and not self._nesting.is_nested(error)

    def complete(self, result: object, codec: Codec) -> Flow[Receipt[Any]]:
        """Record the result, even if the lease has expired, and return it as duplicates get it."""
        self._stop()
        try:
            stored = codec.encode(result)
        except Exception as error:  # whatever is wrong with the result, the work must not run again
            yield from self._persist(lambda: self._record(b""))
            raise no_result(f"its result cannot be encoded and was not stored: {error}", "RESULT_NOT_STORED") from error
        response = yield from self._persist(lambda: self._record_or_drop(stored))
        return Receipt(codec.decode(stored, replayed=False), False, txn_of(response))

    def fail(self, error: BaseException) -> Flow[None]:
        """Report the function's exception. The caller re-raises it, unless this flow raises."""
        # A cancellation, a shutdown or the loss of the lease is not the message's fault.
        yield from self._fail(error, counts=isinstance(error, Exception) and self.lease.remaining() > 0)
        if isinstance(error, Declined) or (isinstance(error, KvonceError) and not self.lease.raised(error)):
            raise handler_error(error) from error

    def check_crashes(self) -> Flow[None]:
        """End the grant and raise if the message has reached its crash limit."""
        limit = self._policy.max_crashes
        if not 0 < limit <= self._crashes:
            return
        reason = f"crashes exhausted (limit {limit}): the message crashes its worker"
        if (yield from self._give_up(reason)) == "uncertain":
            raise UncertainError(f"{reason}, and may have had a side effect", "UNCERTAIN", "unknown")
        raise UnavailableError(f"{reason}, but could not be dead-lettered", "UNAVAILABLE", "not_applied")

    def give_back(self, *, persist: bool = True) -> Flow[bool]:
        """End a grant whose function never started. Report whether the cluster confirmed it."""
        return (yield from self._end("abandon", {"not_sent": True}, persist=persist)) is not None

    def _stop(self) -> None:
        self.ended = True
        self._txn.seal()
        self.lease.end()

    def _record_or_drop(self, result: bytes) -> Flow[Json]:
        try:
            return (yield from self._record(result))
        except OutcomeUnknownError as error:
            if not _is_too_large(error):
                raise
            yield from self._record(b"")
            text = f"its result of {len(result)} bytes is too large and was not stored"
            raise no_result(text, "RESULT_TOO_LARGE") from error

    def _record(self, result: bytes) -> Flow[Json]:
        """Complete the message with its transaction. The result may be left out, but never that."""
        try:
            response = yield from self._call("complete", bytes_field("result", result) | self._txn.fields)
        except KvonceError as error:
            failed = error.code == "NOT_FOUND" or error.status in _TXN_FAILED
            rejected = (failed or is_txn_blocked(error)) and error.code not in _GRANT_ENDED
            if self._txn.fields and rejected and not (result and _is_too_large(error)):
                yield from self._fail(error, counts=not is_txn_blocked(error))
                text = f"the function ran, but its transaction was rejected: {error}"
                raise HandlerError(text, "HANDLER_FAILED", "unknown") from error
            # The error's own outcome describes only the request, but the function has run.
            text = f"the function ran, but its completion was not confirmed: {error.message}"
            kind = LeaseLostError if error.code == "FENCED" else OutcomeUnknownError
            action = error.action if error.status == 409 else "retry"
            raise kind(text, error.code, "unknown", status=error.status, action=action) from error
        return check_completed(response)

    def _fail(self, error: BaseException, *, counts: bool) -> Flow[None]:
        """End the grant after a failure. Raise DEAD if that dead-letters the message."""
        policy, reason = self._policy, _reason(error)
        not_sent, give_up = self._declarations(error)
        # The cluster counts every failure that has a reason.
        excused = is_retry_later(error)
        counts = counts and not excused
        counted = {"reason": reason if counts or not (policy.max_attempts or excused) else ""}
        exhausted = counts and 0 < policy.max_attempts <= self._failures + 1 and not self.attempt.maybe_sent
        if not (not_sent or policy.rerunnable):
            retry = policy.window_ms and not give_up
            yield from self._end("release", counted) if retry else self._end("abandon", {"reason": reason})
        elif not (give_up or exhausted):
            yield from self._end("abandon", {"not_sent": True} | counted)
        else:
            reason = reason if give_up else _reason(error, f"attempts exhausted (limit {policy.max_attempts}): ")
            yield from self._give_up(reason, error)

    def _give_up(self, reason: str, cause: BaseException | None = None) -> Flow[str | None]:
        """Raise DEAD, or return the message's status if it was not dead-lettered."""
        fields = {"not_sent": True, "give_up": True, "reason": reason} | self._message.body_field
        if (status := (yield from self._end("abandon", fields))) != "dead":
            return status
        text = f"the message was dead-lettered: {reason}"
        raise KvonceError(text, "DEAD", "not_applied", action="dead_letter") from cause

    def _declarations(self, error: BaseException) -> tuple[bool, bool]:
        """Report whether the error declares that nothing was sent, and whether it gives up.

        If a nested `once` has handled the error, it speaks only for that call's message.
        """
        if not isinstance(error, NotSent | GiveUp | RetryLater):
            return False, False
        own = not self._nesting.is_nested(error)
        mark_handled(error)
        return own and (isinstance(error, NotSent) or error.not_sent), own and isinstance(error, GiveUp)

    def _end(self, call: str, fields: Json, *, persist: bool = True) -> Flow[str | None]:
        """Return the message's status, or None if the cluster did not confirm the end of the grant."""
        self._stop()
        report = functools.partial(self._report, call, fields)
        try:
            return (yield from self._persist(report) if persist else report())
        except KvonceError as error:
            _log.warning("cannot %s message %r, so its lease may expire: %s", call, self._message.label, error)
            return None

    def _report(self, call: str, fields: Json) -> Flow[str]:
        try:
            return str((yield from self._call(call, fields))["status"])
        except (UncertainError, LeaseLostError) as error:
            return error.code.lower()  # the grant has ended
        except KvonceError as error:
            if error.code != "INBOX_FULL" or "give_up" not in fields:
                raise
            _log.warning("cannot dead-letter message %r, so it will be retried: %s", self._message.label, error)
        return (yield from self._report(call, {"not_sent": True, "reason": fields["reason"]}))

    def _persist(self, report: Callable[[], Flow[T]]) -> Flow[T]:
        """Run a flow that ends the grant. If an outage defeats it, also repeat it in the background.

        The cluster accepts it even after the lease has expired, until another worker takes over.
        """
        try:
            return (yield from report())
        except KvonceError as error:
            if _is_outage(error):
                yield Spawn(self._keep_trying(report), awaited=True)
            raise

    def _keep_trying(self, report: Callable[[], Flow[T]]) -> Flow[None]:
        failure: object = "the client was closed"
        try:
            while failure and self._policy.cluster.allows_completions():
                yield Sleep(_RETRY_PAUSE)
                try:
                    yield from report()
                    failure = None
                except KvonceError as error:
                    if not _is_outage(error):
                        failure = error
                        return
        finally:  # the task may be cancelled
            if failure:
                _log.warning("stopped trying to record the outcome of message %r: %s", self._message.label, failure)

    def _call(self, call: str, fields: Json) -> Flow[Json]:
        request = self._message.request(call, {"fence": self.attempt.fence} | fields, protected=True)
        return self._policy.cluster.call(request, self._policy.timeout)


def is_txn_blocked(error: object) -> bool:
    """Report whether a permission, the feature level or a quota has rejected a transaction."""
    return isinstance(error, KvonceError) and (error.status in _TXN_BLOCKED or error.code == "UNKNOWN_COMMAND")


def _is_outage(error: KvonceError) -> bool:
    """A denied completion counts too, because a new token or role lets it succeed."""
    lasting = error.status is not None and error.status not in (401, 403, 408, 429, 500, 502, 503, 504)
    return isinstance(error, UnavailableError | OutcomeUnknownError) and not lasting


def _is_too_large(error: KvonceError) -> bool:
    return error.code in _TOO_LARGE or error.status == 413


def _reason(error: BaseException, prefix: str = "") -> str:
    try:
        text = str(error)
    except Exception:  # a broken __str__ must not replace the function's exception
        text = ""
    name = prefix + type(error).__name__
    encoded = (f"{name}: {text}" if text else name).encode(errors="replace")
    return encoded[:_MAX_REASON_BYTES].decode(errors="ignore")
