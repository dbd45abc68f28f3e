"""The local view of a lease, and the attempt that exposes it to the caller's function."""

import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from weakref import WeakSet

from .._errors import LeaseLostError
from .._lifetime import LossEvent
from .._txn import Compare, Op, StagedTxn, message_txn


class Lease:
    """A deadline on the monotonic clock. Once it has passed, no renewal revives the lease.

    It is measured from when the request was first sent. Cluster time never runs faster than real
    time, so the lease expires here before it does in the cluster.
    """

    def __init__(self, sent_at: float, duration: float) -> None:
        self._lock = threading.Lock()
        self._ended = threading.Event()
        self._start, self._until = sent_at, sent_at + duration
        self.duration = duration
        self._code, self._cause = "LEASE_OVER", "the lease has expired"
        self._errors: WeakSet[LeaseLostError] = WeakSet()

    def remaining(self) -> float:
        with self._lock:
            return 0 if self._ended.is_set() else max(0, self._until - time.monotonic())

    def age(self) -> float:
        return time.monotonic() - self._start

    def until_renewal(self) -> float:
        """Return the time until a third of the lease has elapsed."""
        return max(0, self.remaining() - self.duration * 2 / 3)

    def prolong(self, sent_at: float, duration: float) -> None:
        with self._lock:
            if time.monotonic() < self._until:
                self._until, self.duration = max(self._until, sent_at + duration), duration

    def end(self, code: str = "LEASE_OVER", cause: str = "the attempt has finished") -> None:
        with self._lock:
            if not self._ended.is_set() and time.monotonic() < self._until:
                self._code, self._cause = code, cause
            self._ended.set()

    def wait(self, timeout: float) -> bool:
        """Block until the lease is lost or the timeout expires, and report whether it is lost."""
        deadline = time.monotonic() + timeout
        while (delay := min(self.remaining(), deadline - time.monotonic())) > 0:
            self._ended.wait(delay)
        return self.remaining() == 0

    def error(self) -> LeaseLostError:
        error = LeaseLostError(f"{self._cause}; stop all external calls", self._code, "unknown")
        self._errors.add(error)
        return error

    def raised(self, error: BaseException) -> bool:
        """Report whether the error is about this lease, rather than that of a nested call."""
        return isinstance(error, LeaseLostError) and error in self._errors


@dataclass(frozen=True, eq=False)
class Attempt:
    """One run of the function given to `once`.

    Attributes:
        idempotency_key: The key to send downstream. Every attempt at a message gets the same one.
        fence: The fencing token. Every later attempt, for any message, has a higher one.
        number: The number of grants issued for the message, including this one.
        maybe_sent: Whether an earlier attempt may have reached the downstream system.
    """

    idempotency_key: str
    fence: int
    number: int
    maybe_sent: bool
    _lease: Lease = field(repr=False)
    _txn: StagedTxn = field(repr=False)

    @property
    def lost(self) -> threading.Event:
        """An event that is set when the lease is lost or the attempt has finished."""
        return LossEvent(self._lease)

    def check(self) -> None:
        """Raise LeaseLostError if the lease is lost. Call it before each external side effect."""
        if self._lease.remaining() == 0:
            raise self._lease.error()

    def step_key(self, step: str) -> str:
        """Return the idempotency key for one of several downstream requests, such as "capture"."""
        return self.idempotency_key + "-" + step

    def stage(
        self,
        *,
        compare: Iterable[Compare] = (),
        then: Iterable[Op] = (),
        otherwise: Iterable[Op] = (),
        record_failed: bool = False,
    ) -> None:
        """Set the transaction that commits atomically with the message's completion.

        If the cluster rejects it, the attempt fails. That includes a failed comparison, unless
        `record_failed` is set.
        """
        self._txn.set(message_txn(compare, then, otherwise, record_failed))


_current: ContextVar[Attempt] = ContextVar("kvonce.attempt")


def current_attempt() -> Attempt:
    """Return the attempt of the innermost `once` call in this thread or task."""
    try:
        return _current.get()
    except LookupError:
        raise LookupError("current_attempt() is available only inside a function that once() runs") from None


@contextmanager
def running(attempt: Attempt) -> Iterator[None]:
    token = _current.set(attempt)
    try:
        yield
    finally:
        _current.reset(token)
