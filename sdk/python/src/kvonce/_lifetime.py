"""How long a session can be sure of its registration, its ephemeral keys and its locks."""

import math
import os
import threading
import time
from collections.abc import Callable, Generator
from typing import Protocol

from ._errors import KvonceError
from ._latch import Latch, Wait

Instant = tuple[float, float]
FORKED = "it belongs to the process from which this one was forked"

_CHECKS_PER_TERM = 20  # a single timer would be late after the machine has slept


def now() -> Instant:
    """Read the wall clock too, because the monotonic clock stops while the machine sleeps."""
    return time.monotonic(), time.time()


def since(instant: Instant) -> float:
    """Return the seconds that have passed, on whichever clock has advanced more."""
    return max(current - earlier for current, earlier in zip(now(), instant, strict=True))


class Term:
    """Lasts for `duration` from the last successful request, and no longer than its parent.

    It reads the clocks whenever it is checked, so it is correct right after a process pause. Once
    it has ended, no renewal revives it.
    """

    def __init__(
        self,
        sent: Instant,
        duration: float,
        lapse: str,
        error: Callable[[str], KvonceError],
        parent: "Term | None" = None,
    ) -> None:
        self.duration = duration
        self._sent, self._lapse, self._error, self._parent = sent, lapse, error, parent
        self._pid = os.getpid()
        self._reason = ""
        self._ended = Latch()
        self._latches = (self._ended, parent._ended) if parent else (self._ended,)

    @property
    def inherited(self) -> bool:
        return self._pid != os.getpid()

    @property
    def lapsed(self) -> bool:
        return self._reason == self._lapse

    def remaining(self) -> float:
        if self.inherited:
            return 0
        own = self.duration - since(self._sent)
        inherited = self._parent.remaining() if self._parent else math.inf
        if self._parent and not inherited:
            self.end(self._parent._reason)
        elif own <= 0:
            self.end(self._lapse)
        return 0 if self._ended.is_set else min(own, inherited)

    def extend(self, sent: Instant) -> None:
        if self.remaining():
            self._sent = sent

    def end(self, reason: str = "the application gave it up") -> None:
        if not self._ended.is_set and not self.inherited:
            self._reason = reason
            self._ended.release()

    def check(self) -> None:
        if not self.remaining():
            raise self._error(FORKED if self.inherited else self._reason)

    def pause(self, seconds: float, *latches: Latch) -> Generator[Wait, None, bool]:
        """Wait until a latch is set or the term ends, at most. Report whether the term lasts."""
        deadline = time.monotonic() + seconds
        while not any(latch.is_set for latch in latches):
            delay = min(self.remaining(), deadline - time.monotonic(), self.duration / _CHECKS_PER_TERM)
            if delay <= 0:
                break
            yield Wait(latches + self._latches, delay)
        return self.remaining() > 0

    def wait(self, timeout: float) -> bool:
        for step in self.pause(timeout):
            step.block()
        return not self.remaining()


class _Expiring(Protocol):
    def remaining(self) -> float: ...
    def end(self) -> None: ...
    def wait(self, timeout: float) -> bool: ...


class LossEvent(threading.Event):
    """An event that reads the clock, so that it is correct right after a process pause."""

    def __init__(self, lease: _Expiring) -> None:
        super().__init__()
        self._lease = lease

    def is_set(self) -> bool:
        return self._lease.remaining() == 0

    def set(self) -> None:
        self._lease.end()

    def wait(self, timeout: float | None = None) -> bool:
        return self._lease.wait(math.inf if timeout is None else timeout)


class Lifetime:
    """Signals the loss of ephemeral keys or of a lock, before the cluster can expire them."""

    def __init__(self, term: Term) -> None:
        self._term = term

    @property
    def lost(self) -> threading.Event:
        """An event that is set after the loss, and after the release of a lock."""
        return LossEvent(self._term)

    def check(self) -> None:
        """Raise an error with the code EPHEMERAL_LOST or LOCK_LOST if `lost` is set."""
        self._term.check()

    async def wait_lost(self) -> None:
        """Wait for `lost` without blocking the event loop."""
        for step in self._term.pause(math.inf):
            await step.suspend()
