"""The rules that limit a failing topic."""

import math
import time
from dataclasses import dataclass

from ._outbox_chain import Row

_HEALTHY_SECONDS = 1.0  # after a confirmation
_PROBE_AFTER_SECONDS = 10.0  # of only failures
_PROBE_SECONDS = 5.0
_FORGET_FAILING_SECONDS = 3600.0  # This is long, because failing relays take turns at the lease.


@dataclass(eq=False)
class Topic:
    """What a relay has recently seen of one topic."""

    running: int = 0
    confirmed_at: float = -math.inf
    failing_since: float = math.inf  # the first failure after the last confirmed or parked event
    retried_at: float = -math.inf

    def admits(self, planned: int, used_slots: int, slots: int) -> bool:
        """Keep half of the slots from topics that may never confirm.

        The planned events are this topic's that are about to start. The used slots include all planned events.
        """
        return self._is_healthy() or self.running + planned == 0 or 2 * used_slots < slots

    def allows_retry(self) -> bool:
        """Pace the retries during an outage, because each failure rewrites its row."""
        now = time.monotonic()
        return now - self.failing_since < _PROBE_AFTER_SECONDS or now - self.retried_at >= _PROBE_SECONDS

    def finish(self, row: Row) -> None:
        self.running -= 1
        if row.error is None:
            self.confirmed_at = time.monotonic()
        self.failing_since = failing_since(self.failing_since, row)

    def is_unused(self) -> bool:
        is_recent = time.monotonic() - max(self.failing_since, self.retried_at) < _FORGET_FAILING_SECONDS
        return not (self.running or self._is_healthy() or (self.failing_since < math.inf and is_recent))

    def _is_healthy(self) -> bool:
        return time.monotonic() - self.confirmed_at < _HEALTHY_SECONDS


def failing_since(start: float, row: Row) -> float:
    """Update the start of a series of failures with an attempt's result."""
    return math.inf if row.made_progress() else min(start, time.monotonic())
