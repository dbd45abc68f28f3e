"""Decides when a publisher replaces its connection to RabbitMQ."""

import math
import threading

_MAX_SILENCE_SECONDS = 10.0
_MIN_PAUSE_SECONDS = 30.0
_MAX_PAUSE_SECONDS = 600.0


class Watchdog:
    """A node that is cut off from its cluster still sends heartbeats, but confirms nothing.

    A queue that is unavailable on every node looks the same, so the pause between replacements
    doubles until that queue confirms a message.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._failing: object = None  # the connection that has failed since the last confirmation
        self._confirmed_at = self._silent_since = self._replaced_at = -math.inf
        self._suspect: str | None = None  # the routing key that caused the last replacement
        self._pause = 0.0

    def confirmed(self, key: str, now: float) -> None:
        with self._lock:
            self._confirmed_at, self._failing = now, None
            if key == self._suspect:
                self._pause = 0.0

    def failed(self, connection: object, key: str, started: float, now: float) -> bool:
        """Record a timeout or a rejection, and report whether to replace the connection."""
        with self._lock:
            if self._failing is not connection:
                self._failing, self._silent_since = connection, max(started, self._confirmed_at)
            if now - self._silent_since < _MAX_SILENCE_SECONDS or now - self._replaced_at < self._pause:
                return False
            self._suspect, self._replaced_at = key, now
            self._pause = min(max(2 * self._pause, _MIN_PAUSE_SECONDS), _MAX_PAUSE_SECONDS)
            return True
