"""Lets a retry wait for a running attempt, because most HTTP clients do not retry a 409."""

import asyncio
import time

from .run import Run

# Each poll is a write in the cluster, so the delay doubles.
_FIRST_DELAY = 0.1
_MAX_DELAY = 1.0


class Wait:
    """Starts with the first pause, because a stalled cluster also delays the running attempt."""

    def __init__(self, run: Run, limit: float) -> None:
        self._run, self._limit = run, limit
        self._delay = _FIRST_DELAY
        self._deadline: float | None = None

    async def pause(self) -> bool:
        """Sleep until the next poll. Return False if the wait is over or the caller has disconnected."""
        now = time.monotonic()
        if self._deadline is None:
            self._deadline = now + self._limit
        if now >= self._deadline:
            return False
        try:
            await asyncio.wait_for(self._run.wait_for_disconnect(), min(self._delay, self._deadline - now))
        except TimeoutError:
            self._delay = min(2 * self._delay, _MAX_DELAY)
            return True
        return False
