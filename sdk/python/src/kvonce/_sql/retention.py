"""Makes stored rows follow a raise of their consumer's retention. See the statement "add_retention"."""

from typing import NamedTuple

from .session import Session

# How many retentions a table's rows last. Failure counts prevent no duplicate, so they need no extension.
_RETENTIONS = {"messages": 1, "entities": 2}


class RetentionRaise(NamedTuple):
    """A row of the statement "find_raises"."""

    consumer: bytes
    retention_ms: int
    raised_at: int
    extension_ms: int


class Extension(NamedTuple):
    """The time that one consumer's older rows in one table lack."""

    consumer: bytes
    milliseconds: int
    last_expiry: int
    token: bytes

    async def apply(self, session: Session, statement: str, first: int, last: int) -> None:
        """Extend the rows that expire between `first` and `last`."""
        last = min(last, self.last_expiry)
        await session.execute(statement, self.milliseconds, self.token, first, last, self.consumer, self.token)


def extensions_for(table: str, raises: list[RetentionRaise]) -> list[Extension]:
    retentions = _RETENTIONS.get(table)
    if retentions is None:
        return []
    return [
        Extension(
            consumer=each.consumer,
            milliseconds=retentions * each.extension_ms,
            last_expiry=each.raised_at + retentions * each.retention_ms - 1,
            token=b"%016d" % each.retention_ms,
        )
        for each in raises
    ]
