"""What a relay's publisher can learn about its current call."""

from contextvars import ContextVar
from dataclasses import dataclass


@dataclass(frozen=True)
class OutboxAttempt:
    """Describes one call of a publisher.

    Attributes:
        number: 1 plus the event's recorded failures. An attempt that a crash interrupts is not counted.
        age: The seconds since the event was added, by the database's clock.
    """

    number: int
    age: float

    @staticmethod
    def current() -> "OutboxAttempt":
        """Return the attempt that a relay is running in this thread. Anywhere else, both fields are 0."""
        return current_outbox_attempt.get(None) or OutboxAttempt(0, 0.0)


current_outbox_attempt: ContextVar[OutboxAttempt] = ContextVar("kvonce.outbox_attempt")
