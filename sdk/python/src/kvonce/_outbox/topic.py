"""The rules that limit a failing topic."""

import math
import time
from dataclasses import dataclass, field

from .batch import TIME_SLICE_SECONDS, Batch, Row

_HEALTHY_SECONDS = 1.0  # after a confirmation
_UNDECIDED_SECONDS = 0.5  # after an idle topic starts an attempt
_FIRST_BATCH_ROWS = 10  # while the topic's latency is unknown
_TRUSTED_SECONDS = 60.0  # after a confirmation, unless an outage follows
_PROBE_AFTER_SECONDS = 10.0  # of only failures
_PROBE_SECONDS = 1.0
_SLOW_PROBE_SECONDS = 5.0  # while a retry is running, so that hanging probes hold few slots
# How long the relay retains a failing topic's state. It is long, because relays that all fail hand
# the lease to each other.
_FORGET_FAILING_SECONDS = 3600.0


@dataclass(eq=False)
class Topic:
    """What a relay has recently seen of one topic."""

    running: list[int] = field(default_factory=lambda: [0, 0])  # first attempts and retries
    busy_since: float = -math.inf
    latency: float | None = None
    confirmed_at: float = -math.inf
    failing_since: float = math.inf  # the first failure after the last confirmed or parked event
    last_failed: bool = False  # also if the event was parked
    probed_at: float = -math.inf
    priority_retry: tuple[int, int] | None = None  # the rank of the most promising retry since the last probe
    priority_probe_next: bool = False

    def admits(self, batch: Batch, planned: int, used_slots: int, slots: int) -> bool:
        """Keep half of the slots from topics that may never confirm, and a tenth from trusted ones.

        Retries and first attempts can each try one event regardless, so that neither waits for the other. The
        planned events are this topic's of that kind that are about to start, and the used slots include
        all planned events.
        """
        is_first = self.running[batch.is_retry()] + planned == 0
        if self._is_healthy() or is_first or batch.page.hides_others:
            return True
        return used_slots < slots * (0.9 if self._is_trusted() else 0.5)

    def take_retry(self, row: Row) -> bool:
        """Return whether a retry may start. Pace them during an outage, because each failure rewrites its row.

        Events that always fail look like an outage too, and must not delay the others for long. A first
        retry is therefore exempt, and every second probe goes to the priority retry.
        """
        now, rank = time.monotonic(), (row.failures, -row.id)
        if row.failures <= 1 or not self._has_outage():
            return True
        self.priority_retry = min(self.priority_retry or rank, rank)
        wait = _SLOW_PROBE_SECONDS if self.running[True] else _PROBE_SECONDS
        if self.priority_probe_next and rank != self.priority_retry:
            wait = 2 * _SLOW_PROBE_SECONDS  # The priority retry may no longer exist.
        if now - self.probed_at < wait:
            return False
        self.probed_at, self.priority_retry, self.priority_probe_next = now, None, not self.priority_probe_next
        return True

    def is_undecided(self) -> bool:
        """Return whether the topic is not failing, and has had no time to confirm an event."""
        is_new = not any(self.running) or time.monotonic() - self.busy_since < _UNDECIDED_SECONDS
        return is_new and not self.last_failed

    def rows_per_slice(self) -> int:
        """Keep a batch from loading bodies that it has no time to send."""
        return _FIRST_BATCH_ROWS if self.latency is None else int(TIME_SLICE_SECONDS / max(self.latency, 0.001)) + 1

    def start(self, batch: Batch) -> None:
        if not any(self.running):
            self.busy_since = time.monotonic()
        self.running[batch.is_retry()] += 1

    def finish(self, batch: Batch, row: Row) -> None:
        self.running[batch.is_retry()] -= 1
        if row.error is None:
            self.confirmed_at = time.monotonic()
            self.latency = (self.confirmed_at - batch.started_at) / (batch.next + 1)
        self.last_failed = row.error is not None
        self.failing_since = failing_since(self.failing_since, row)

    def is_unused(self) -> bool:
        is_recent = time.monotonic() - max(self.failing_since, self.probed_at) < _FORGET_FAILING_SECONDS
        return not (any(self.running) or self._is_trusted() or (self.failing_since < math.inf and is_recent))

    def _is_healthy(self) -> bool:
        return time.monotonic() - self.confirmed_at < _HEALTHY_SECONDS

    def _is_trusted(self) -> bool:
        """Return whether the topic probably hangs for only some events, if it hangs at all."""
        return time.monotonic() - self.confirmed_at < _TRUSTED_SECONDS and not self._has_outage()

    def _has_outage(self) -> bool:
        return time.monotonic() - self.failing_since >= _PROBE_AFTER_SECONDS


def failing_since(start: float, row: Row) -> float:
    """Update the start of a series of failures with an attempt's result."""
    return math.inf if row.made_progress() else min(start, time.monotonic())
