"""The sequence numbers of one registration."""


class Sequences:
    """Numbers writes, and tracks which are outstanding. Its owner must hold a lock while using it."""

    def __init__(self, window: int) -> None:
        self.next = 1
        self._window = window
        self._outstanding: dict[int, None] = {}  # in ascending order

    def assign(self) -> int:
        sequence = self.next
        self.next += 1
        self._outstanding[sequence] = None
        return sequence

    def settle(self, sequence: int) -> None:
        """Let a later request acknowledge a write, which also stops it from ever running."""
        self._outstanding.pop(sequence, None)

    def has_outstanding(self) -> bool:
        return bool(self._outstanding)

    def first_outstanding(self) -> int:
        return next(iter(self._outstanding), self.next)

    def space(self) -> int:
        """Return how many more numbers fit in the window."""
        return self._window - (self.next - self.first_outstanding())
