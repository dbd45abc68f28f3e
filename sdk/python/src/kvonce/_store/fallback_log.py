"""Counts the writes that the client registry could not take."""

import logging
import math
import time

_log = logging.getLogger("kvonce")

_INTERVAL = 60.0
_MESSAGE = "%d writes used an idempotency key, because the client registry could not take them: %s"


class FallbackLog:
    """Writes at most one line a minute. It needs no lock, because a race only makes the count inexact."""

    def __init__(self) -> None:
        self._count = 0
        self._logged_at = -math.inf

    def note(self, cause: str) -> None:
        self._count += 1
        if time.monotonic() - self._logged_at < _INTERVAL:
            return
        count, self._count = self._count, 0
        self._logged_at = time.monotonic()
        _log.warning(_MESSAGE, count, cause)


fallback_log = FallbackLog()
