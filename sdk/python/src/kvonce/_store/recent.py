"""What a client has lately observed about its cluster."""

import time

_MEMORY = 60.0


class Recent:
    """The latest observation of a value. It is forgotten after a minute."""

    def __init__(self) -> None:
        self._latest = (0.0, float("-inf"))  # the value and its expiry, which threads replace together

    def note(self, value: float) -> None:
        self._latest = (value, time.monotonic() + _MEMORY)

    def get(self, default: float) -> float:
        value, expiry = self._latest
        return value if time.monotonic() < expiry else default
