"""A session's registration in the cluster's client registry, and the writes made under it."""

import copy
import logging
import threading
import time
from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from typing import Any, Generic, Protocol, TypeVar

import httpx

from .._errors import AuthError, KvonceError, OutcomeUnknownError, UnavailableError, find_attribute
from .._latch import Latch
from .._lifetime import FORKED, Instant, Term, now
from .background import Background, SingleJob
from .cluster import Cluster, Request
from .flow import Flow
from .identity import Position, Registered, is_over, random_hex, typed
from .sequences import Sequences

T = TypeVar("T")

_log = logging.getLogger("kvonce")

_IDLE = 60.0  # an unused registration is closed after this long, so a forgotten session leaks nothing
_RENEWALS_PER_TTL = 6
_LAPSE = "the cluster was unreachable, the token was rejected, or this process was paused for almost the TTL"
_DENIED = (401, 403)
_WRITE = "_session_write"  # the attribute of an error that holds its write
# Cancels a write whose own body the nodes reject. If the write has run, the two do not match.
_STAND_IN = b'{"compare":[{"key":"-","exists":true}]}'


def margin(ttl: float) -> float:
    """Allow for 10% of clock drift."""
    return ttl / 10


class Owner(Protocol):
    """What successive registrations share. `lost` builds the error that reports a loss."""

    cluster: Cluster
    background: Background
    lost: Callable[[str], KvonceError]


class Registration:
    """One entry in the cluster's client registry, which deduplicates a session's writes.

    The client renews it while it has `writes` in flight or `holders`, which are ephemeral keys and
    locks, and closes it after it has been idle for a while.
    """

    def __init__(self, owner: Owner, registered: Registered, sent: Instant) -> None:
        self.owner, self.identity, self.ttl = owner, registered.identity, registered.ttl
        self.retry_delay = min(1, self.ttl / 10)
        self.term = Term(sent, self.ttl - margin(self.ttl), _LAPSE, owner.lost)
        self.writes: set[object] = set()
        self.holders: set[object] = set()
        self._mutex = threading.RLock()  # reentrant, because a signal handler may close the session
        self._sequences = Sequences(registered.window)
        self._waiting: OrderedDict[object, Latch] = OrderedDict()  # for space in the window
        self._admitted: set[object] = set()  # they have space, but no number yet
        self._abandoned: dict[int, Write[Any]] = {}
        self._more_abandoned = Latch()
        self._used_at = time.monotonic()
        self._closed = False
        self._renewer: SingleJob[None] = SingleJob(owner.background)
        self._resolver: SingleJob[None] = SingleJob(owner.background)

    def restart_if_late(self, timeout: float) -> Flow[None]:
        """Start a new term if registering used up most of the first. Call it before any other use.

        Registering again would be as slow, whereas a keepalive overtakes the cluster's queued writes.
        """
        if self.term.remaining() > self.term.duration / 2:
            return
        sent = now()
        try:
            yield from self._call("keepalive", timeout, str)
        except KvonceError as error:
            self.note(error)
            return
        self.term = Term(sent, self.term.duration, _LAPSE, self.owner.lost)

    def enter(self, write: object, timeout: float) -> Flow[None]:
        """Wait for space in the window. The write must be settled even if this fails."""
        self.writes.add(write)
        # Every write checks the jobs, because they end with the event loop that started them.
        self._renewer.ensure(self._renew)
        if self._abandoned:
            self._resolver.ensure(self._resolve_abandoned)
        with self._mutex:
            admitted = self._waiting[write] = Latch()
        self._admit()
        deadline = time.monotonic() + timeout
        while not admitted.is_set and self.term.remaining() and time.monotonic() < deadline:
            yield from self._check_credentials(deadline - time.monotonic())
            yield from self.term.pause(min(self.retry_delay, deadline - time.monotonic()), admitted)
        if not self.term.remaining():
            raise KvonceError("the registration has ended", "CLIENT_EXPIRED", "refused", status=410)
        if not admitted.is_set:
            raise UnavailableError("timed out behind the session's unresolved writes", "WINDOW_FULL", "refused")

    def assign(self, write: object) -> int:
        with self._mutex:
            self._admitted.discard(write)
            return self._sequences.assign()

    def first_outstanding(self) -> int:
        with self._mutex:
            return self._sequences.first_outstanding()

    def abandon(self, sequence: int, write: "Write[Any]") -> None:
        """Keep a write outstanding until it is cancelled, or its response is known."""
        if self.term.remaining():
            self._abandoned[sequence] = write
            self._more_abandoned.release()
            self._resolver.ensure(self._resolve_abandoned)

    def settle(self, write: object, sequence: int) -> None:
        with self._mutex:
            self._sequences.settle(sequence)
            self._waiting.pop(write, None)
            self._admitted.discard(write)
        self._admit()
        self._used_at = time.monotonic()
        self._abandoned.pop(sequence, None)
        self.writes.discard(write)

    def note(self, error: KvonceError) -> None:
        if is_over(error):
            self.term.end(error.message)

    def close(self, timeout: float) -> Flow[None]:
        """Delete the registration with its ephemeral keys. The term must have ended."""
        if self._closed:
            return
        self._closed = True
        try:
            yield from self._call("close", timeout, lambda: "&unresolved" if self.writes else "")
        except KvonceError as error:
            if not is_over(error):
                _log.warning("could not close a session, so it expires after %g s: %s", self.ttl, error)

    def check_process(self) -> None:
        """Stop a call that a forked child has inherited, as it does under gevent."""
        if self.term.inherited:
            raise OutcomeUnknownError(f"the call cannot continue: {FORKED}", "CLIENT_CLOSED")

    def _check_credentials(self, timeout: float) -> Flow[None]:
        """If rejected credentials keep the window full, try them again, and raise if they fail."""
        oldest = self._abandoned.get(self.first_outstanding())
        if not oldest or not oldest.denied:
            return
        try:
            yield from oldest.resolve(timeout, protected=False)
        except KvonceError as error:
            if error.status in _DENIED and error.outcome == "unknown":
                message = f"the session is blocked by an earlier write: {error.message}"
                raise AuthError(message, error.code, "refused", status=error.status) from None

    def _admit(self) -> None:
        with self._mutex:
            while self._waiting and len(self._admitted) < self._sequences.space():
                write, admitted = self._waiting.popitem(last=False)
                self._admitted.add(write)
                admitted.release()

    def _call(self, name: str, timeout: float, before_attempt: Callable[[], str]) -> Flow[object]:
        def stamp() -> str:
            self.check_process()
            return f"{before_attempt()}&first_outstanding={self.first_outstanding()}"

        return self.owner.cluster.call(self.identity.own_request(name, stamp), timeout)

    def _renew(self) -> Flow[None]:
        sent = now()

        def before_attempt() -> str:
            nonlocal sent
            self.term.check()  # renewing would keep keys alive whose loss was already reported
            sent = now()
            return ""

        renew_at = self.term.duration - self.ttl / _RENEWALS_PER_TTL  # as the time that remains
        while (yield from self.term.pause(self.term.remaining() - renew_at)):
            if not self.writes and not self.holders and time.monotonic() - self._used_at >= _IDLE:
                self.term.end("it was idle")
                yield from self.close(self.owner.cluster.timeout)
                return
            try:
                yield from self._call("keepalive", self.term.remaining(), before_attempt)
                self.term.extend(sent)
            except KvonceError as error:
                self.note(error)
                yield from self.term.pause(self.retry_delay)

    def _resolve_abandoned(self) -> Flow[None]:
        while self.term.remaining():
            self._more_abandoned = more = Latch()
            abandoned = self._abandoned.copy()
            if not abandoned:
                yield from self.term.pause(self.ttl, more)
                continue
            sequence = min(abandoned)
            try:
                yield from abandoned[sequence].resolve(min(self.owner.cluster.timeout, self.ttl))
            except KvonceError:
                if sequence in self._abandoned:
                    yield from self.term.pause(self.retry_delay)


class Write(Generic[T]):
    """A transaction with a sequence number. It never moves to another registration.

    It gets its number only when it leaves the client's queue. Otherwise the first outstanding
    write could be queued behind later ones that the cluster refuses until it is acknowledged.
    """

    def __init__(self, registration: Registration, body: bytes, parse: Callable[[Registration, httpx.Response], T]):
        self.registration = registration
        self.denied = False  # whether the credentials were rejected for its last cancellation
        self._body, self._parse = body, parse
        self._sequence = 0
        self._salt = random_hex()
        self._final: tuple[T] | KvonceError | None = None

    def __reduce__(self) -> tuple[type[None], tuple[()]]:
        """Let an error that refers to this write be pickled, without the registration's secret."""
        return type(None), ()

    def send(self, timeout: float, *, protected: bool = False) -> Flow[T]:
        deadline = time.monotonic() + timeout
        try:
            yield from self.registration.enter(self, timeout)
            result = yield from self._submit(deadline, protected)
        except KvonceError as error:
            self.registration.note(error)
            if error.outcome == "refused":  # it reached no server, or only a restored cluster
                error.outcome = "not_applied"
            failure = typed(error)
            if error.outcome != "unknown":
                self._settle(copy.copy(failure))
            self._abandon(failure)
            raise failure from error.__cause__
        except GeneratorExit:
            raise
        except BaseException as interruption:  # such as CancelledError, which must keep its type
            if not self._sequence:
                self._settle(KvonceError("the write was cancelled before it was sent", "CANCELLED", "not_applied"))
            vars(interruption).update(outcome="unknown" if self._sequence else "not_applied")
            self._abandon(interruption)
            raise
        self._settle((result,))
        return result

    def resolve(self, timeout: float, *, protected: bool = True) -> Flow[T]:
        """Return the write's result if it was applied. Otherwise make sure that it never is."""
        final = self._final or self._settle((yield from self._cancel(timeout, protected)))
        if isinstance(final, KvonceError):
            raise copy.copy(final)
        return final[0]

    def _submit(self, deadline: float, protected: bool) -> Flow[T]:
        """Send the write, and cancel it if it is refused: a proxy may have sent an earlier copy."""
        try:
            return (yield from self._call(deadline - time.monotonic(), protected, cancels=False))
        except KvonceError as error:
            # The cluster was restored, and the new cluster's log does not contain this write.
            restored = error.code == "WRONG_CLUSTER" and error.status == 410
            if error.outcome != "refused" or error.status is None or restored:
                raise
            refusal = error
        self.registration.note(refusal)
        if refusal.status in (400, 413, 501):
            self._body = _STAND_IN
        try:
            return (yield from self._call(deadline - time.monotonic(), protected, cancels=True))
        except KvonceError as error:
            self.registration.note(error)
            self.denied = error.status in _DENIED
            if error.outcome not in ("applied", "not_applied"):
                message = f"the write was refused, but a proxy may have sent another copy: {refusal.message}"
                kind = AuthError if isinstance(refusal, AuthError) else OutcomeUnknownError
                raise kind(message, refusal.code, "unknown", status=refusal.status) from error.__cause__
            if error.code != "CANCELLED":
                raise
        refusal.outcome = "not_applied"
        raise refusal

    def _cancel(self, timeout: float, protected: bool) -> Flow[tuple[T] | KvonceError]:
        try:
            return ((yield from self._call(timeout, protected, cancels=True)),)
        except KvonceError as error:
            self.registration.note(error)
            self.denied = error.status in _DENIED
            if error.outcome in ("applied", "not_applied"):
                return typed(error)
            message = f"the write may have been applied, and cancelling it failed: {error.message}"
            unknown = OutcomeUnknownError(message, error.code, status=error.status)
            if self._final or is_over(error) or error.status in (400, 409, 413, 422):  # a retry would fail alike
                return unknown
            vars(unknown)[_WRITE] = self
            raise unknown from error.__cause__

    def _call(self, timeout: float, protected: bool, *, cancels: bool) -> Flow[T]:
        parse = partial(self._parse, self.registration)
        write = Request("write", "POST", "/v1/txn", parse, self._body, protected=protected, unsent_outcome="refused")
        request = self.registration.identity.write_request(write, self._salt, partial(self._position, cancels))
        return self.registration.owner.cluster.call(request, max(timeout, 0.001))

    def _position(self, cancels: bool) -> Position:
        self.registration.check_process()
        self._sequence = self._sequence or self.registration.assign(self)
        return Position(self._sequence, self.registration.first_outstanding(), cancels)

    def _abandon(self, error: BaseException) -> None:
        """Leave the write to the background, and to a caller that resolves the error."""
        vars(error)[_WRITE] = self
        if self._final is None:
            self.registration.abandon(self._sequence, self)

    def _settle(self, final: tuple[T] | KvonceError) -> tuple[T] | KvonceError:
        # The first result stands: a concurrent cancellation may only find the write acknowledged.
        self._final = self._final or final
        self.registration.settle(self, self._sequence)
        return self._final


def write_of(error: BaseException) -> Write[Any] | None:
    """Return the write that `error`, or one of its causes, interrupted."""
    return find_attribute(error, _WRITE, Write)
