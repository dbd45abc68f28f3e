"""Decides when a publisher replaces its connection to RabbitMQ."""

import math
import threading
from collections import Counter

_MAX_SILENCE_SECONDS = 10.0
_PAUSE_SECONDS = (0, 30, 60, 120, 240, 480, 600)


class Watchdog:
    """A node that is cut off from its cluster still sends heartbeats, but confirms nothing.

    A queue that is unavailable on every node looks the same, so the pause between replacements
    doubles until that queue confirms a message.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._failing: object = None  # the connection that has failed since the last confirmation
        self._confirmed_at = self._silent_since = self._replaced_at = -math.inf
        self._suspects: Counter[str] = Counter()  # how many replacements each routing key has caused

    def confirmed(self, key: str, now: float) -> None:
        with self._lock:
            self._confirmed_at, self._failing = now, None
            if key in self._suspects:
                self._suspects.clear()

    def failed(self, connection: object, key: str, started: float, now: float) -> bool:
        """Record a timeout or a rejection, and report whether to replace the connection."""
        with self._lock:
            if self._failing is not connection:
                self._failing, self._silent_since = connection, max(started, self._confirmed_at)
            if now - self._silent_since < _MAX_SILENCE_SECONDS or now - self._replaced_at < self._pause(key):
                return False
            self._suspects[key] += 1
            self._replaced_at = now
            return True

    def _pause(self, key: str) -> int:
        """A full queue must not delay other keys' failover, but many keys may lead to that queue."""
        replacements = max(self._suspects[key], len(self._suspects))
        return _PAUSE_SECONDS[min(replacements, len(_PAUSE_SECONDS) - 1)]
