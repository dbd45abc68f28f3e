"""The rules that limit a failing topic."""

import math
import time
from dataclasses import dataclass, field

from ._outbox_chain import Row

_HEALTHY_SECONDS = 1.0  # after a confirmation
_PROBE_AFTER_SECONDS = 10.0  # of only failures
_PROBE_SECONDS = 5.0
_FORGET_FAILING_SECONDS = 3600.0  # This is long, because failing relays take turns at the lease.


@dataclass(eq=False)
class Topic:
    """What a relay has recently seen of one topic."""

    running: list[int] = field(default_factory=lambda: [0, 0])  # first attempts and retries
    confirmed_at: float = -math.inf
    failing_since: float = math.inf  # the first failure after the last confirmed or parked event
    retried_at: float = -math.inf

    def admits(self, retry: bool, planned: int, used_slots: int, slots: int) -> bool:
        """Keep half of the slots from topics that may never confirm.

        Retries and first attempts can each try one event regardless, so that neither waits for the other. The
        planned events are this topic's of that kind that are about to start, and the used slots include
        all planned events.
        """
        return self._is_healthy() or self.running[retry] + planned == 0 or 2 * used_slots < slots

    def allows_retry(self, row: Row) -> bool:
        """Pace the retries during an outage, because each failure rewrites its row.

        A first retry is exempt, or it would wait behind all of the topic's events that always fail.
        """
        now = time.monotonic()
        is_paced = row.failures > 1 and now - self.failing_since >= _PROBE_AFTER_SECONDS
        return not is_paced or now - self.retried_at >= _PROBE_SECONDS

    def finish(self, retry: bool, row: Row) -> None:
        self.running[retry] -= 1
        if row.error is None:
            self.confirmed_at = time.monotonic()
        self.failing_since = failing_since(self.failing_since, row)

    def is_unused(self) -> bool:
        is_recent = time.monotonic() - max(self.failing_since, self.retried_at) < _FORGET_FAILING_SECONDS
        return not (any(self.running) or self._is_healthy() or (self.failing_since < math.inf and is_recent))

    def _is_healthy(self) -> bool:
        return time.monotonic() - self.confirmed_at < _HEALTHY_SECONDS


def failing_since(start: float, row: Row) -> float:
    """Update the start of a series of failures with an attempt's result."""
    return math.inf if row.made_progress() else min(start, time.monotonic())
