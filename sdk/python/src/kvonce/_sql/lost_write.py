"""Detects a write that is lost because two SQLAlchemy sessions overlap on one connection.

Savepoints form a stack, so a session that rolls back to its own also undoes whatever other
sessions have written since. Closing a session without a commit is such a rollback.
"""

from dataclasses import dataclass
from typing import Any

from .._errors import HandlerError

_LOST_WRITE = (
    "a session that closed or rolled back also undid a write of another session, which was made on the same "
    "connection while it was open; commit or close the first session before the other one writes, or use one "
    "session for both (docs/sql/python.md)"
)
# The function always runs in a savepoint, so the conditional mode creates one too.
_SAVEPOINT_MODES = ("create_savepoint", "conditional_savepoint")


@dataclass(frozen=True)
class _Overlap:
    """A flush inside another session's savepoint."""

    writer: Any  # the flushing session's innermost transaction
    enclosing: Any  # the other session's transaction
    savepoint: Any  # the connection's savepoint for `enclosing`


class LostWrites:
    """Follows the sessions on one call's connection, through SQLAlchemy's session events."""

    def __init__(self) -> None:
        self._savepoints: dict[Any, Any] = {}  # by the open transaction that owns each
        self._overlaps: set[_Overlap] = set()
        self._committed: set[Any] = set()
        self._ended: set[Any] = set()

    def record_begin(self, session: Any, transaction: Any, connection: Any) -> None:
        has_savepoint = getattr(session, "join_transaction_mode", None) in _SAVEPOINT_MODES
        if has_savepoint and transaction.parent is None:
            self._savepoints[transaction] = connection.get_nested_transaction()

    def record_flush(self, session: Any) -> None:
        for transaction, savepoint in self._savepoints.items():
            is_foreign = transaction is not session.get_transaction()
            is_open = savepoint is not None and savepoint.is_active  # A failed flush rolls back at once.
            if is_foreign and is_open and _has_changes(session):
                self._overlaps.add(_Overlap(_innermost_transaction(session), transaction, savepoint))

    def record_commit(self, session: Any) -> None:
        if self._overlaps:
            self._committed.add(_innermost_transaction(session))

    def record_end(self, transaction: Any) -> None:
        self._savepoints.pop(transaction, None)
        if self._overlaps:
            self._ended.add(transaction)

    def require_none(self) -> None:
        for overlap in self._overlaps:
            is_undone = not overlap.savepoint.is_active and overlap.enclosing not in self._committed
            if is_undone and not self._is_abandoned(overlap.writer):
                raise HandlerError(_LOST_WRITE, "HANDLER_FAILED", "not_applied")

    def _is_abandoned(self, transaction: Any) -> bool:
        """Report whether the transaction's own session has discarded its writes."""
        while transaction is not None:
            if transaction in self._ended and transaction not in self._committed:
                return True
            transaction = transaction.parent
        return False


def _innermost_transaction(session: Any) -> Any:
    return session.get_nested_transaction() or session.get_transaction()


def _has_changes(session: Any) -> bool:
    """An object is dirty after any assignment, even of the value that it had."""
    return bool(session.new or session.deleted) or any(map(session.is_modified, session.dirty))
