"""Detects a write that is lost because two SQLAlchemy sessions overlap on one connection.

Savepoints form a stack, so a session that rolls back to its own also undoes whatever other
sessions have written since. Closing a session without a commit is such a rollback.
"""

import importlib
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from .._errors import HandlerError
from .find_sessions import find_sessions, joined_transactions

_LOST_WRITE = (
    "a session that closed or rolled back also undid a write of another session, which was made on the same "
    "connection while it was open; commit or close the first session before the other one writes, or use one "
    "session for both (docs/sql/python.md)"
)
POSSIBLY_LOST_WRITE = f"consumer %r, key %r: unless the handler has repeated that write, it is lost: {_LOST_WRITE}"
# The function always runs in a savepoint, so the conditional mode creates one too.
_SAVEPOINT_MODES = ("create_savepoint", "conditional_savepoint")


@dataclass(frozen=True)
class _Overlap:
    """A flush inside another session's savepoint."""

    writer: Any  # the flushing session's innermost transaction
    enclosing: Any  # the other session's transaction
    savepoint: Any  # the connection's savepoint for `enclosing`
    targets: frozenset[object]  # see _flushed_targets


class LostWrites:
    """Follows the sessions that overlap on one call's connection.

    Only those sessions get listeners, because one on the Session class slows the whole program.
    """

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._calls_savepoint = connection.get_nested_transaction()
        self._overlaps: set[_Overlap] = set()
        # Each has an undone overlap, and a transaction that wrote one of its targets again.
        self._repeats: set[tuple[_Overlap, Any]] = set()
        self._followed: set[Any] = set()  # sessions
        self._committed: set[Any] = set()  # their transactions
        self._ended: set[Any] = set()

    def record_flush(self, writer: Any) -> None:
        if self._connection.get_nested_transaction() is self._calls_savepoint:
            return  # No session has a savepoint inside the call.
        self._record_repeats(writer)
        self._record_overlaps(writer)

    def check(self, warn: Callable[[str], None]) -> None:
        """Raise an error for a write that is certainly lost, and warn of one that may have been repeated."""
        undone = set(filter(self._is_undone, self._overlaps))
        repeated = {overlap for overlap, transaction in self._repeats if not self._is_abandoned(transaction)}
        if undone - repeated:
            raise HandlerError(_LOST_WRITE, "HANDLER_FAILED", "not_applied")
        if undone:
            warn(POSSIBLY_LOST_WRITE)

    def close(self) -> None:
        for session in self._followed:
            _events().remove(session, "after_commit", self._after_commit)
            _events().remove(session, "after_transaction_end", self._after_transaction_end)

    def _record_repeats(self, writer: Any) -> None:
        for overlap in filter(self._is_undone, self._overlaps):
            if overlap.targets & _flushed_targets(writer):
                self._repeats.add((overlap, _innermost_transaction(writer)))
                self._follow(writer)

    def _record_overlaps(self, writer: Any) -> None:
        for other in find_sessions(self._connection):
            if other is writer:
                continue
            savepoint = _open_savepoint(other, self._connection)
            if savepoint is None:
                continue
            targets = _flushed_targets(writer)
            if targets:
                overlap = _Overlap(_innermost_transaction(writer), other.get_transaction(), savepoint, targets)
                self._overlaps.add(overlap)
                self._follow(writer)
                self._follow(other)

    def _is_undone(self, overlap: _Overlap) -> bool:
        is_rolled_back = not overlap.savepoint.is_active and overlap.enclosing not in self._committed
        return is_rolled_back and not self._is_abandoned(overlap.writer)

    def _follow(self, session: Any) -> None:
        if session in self._followed:
            return
        self._followed.add(session)
        _events().listen(session, "after_commit", self._after_commit)
        _events().listen(session, "after_transaction_end", self._after_transaction_end)

    def _after_commit(self, session: Any) -> None:
        self._committed.add(_innermost_transaction(session))

    def _after_transaction_end(self, _: object, transaction: Any) -> None:
        self._ended.add(transaction)

    def _is_abandoned(self, transaction: Any) -> bool:
        """Report whether the transaction's own session has discarded its writes."""
        while transaction is not None:
            if transaction in self._ended and transaction not in self._committed:
                return True
            transaction = transaction.parent
        return False


def _events() -> Any:
    return importlib.import_module("sqlalchemy.event")


def _open_savepoint(session: Any, connection: Any) -> Any:
    """Return the savepoint that closing the session would roll back to, or None."""
    if getattr(session, "join_transaction_mode", None) not in _SAVEPOINT_MODES:
        return None
    savepoint = joined_transactions(session).get(connection)
    if savepoint is None or not savepoint.is_active:  # A failed flush rolls back at once.
        return None
    return savepoint


def _innermost_transaction(session: Any) -> Any:
    return session.get_nested_transaction() or session.get_transaction()


def _flushed_targets(session: Any) -> frozenset[object]:
    """Identify each changed row by its key, and each new one by its class, since a retry gives it another key."""
    modified = [instance for instance in session.dirty if _is_modified(session, instance)]
    changed_rows = [_state(instance).identity_key for instance in [*modified, *session.deleted]]
    new_models = [type(instance) for instance in session.new]
    return frozenset([*changed_rows, *new_models])


def _is_modified(session: Any, instance: object) -> bool:
    """An object is dirty after any assignment, even of the value that it had.

    A flush expires an attribute that held a SQL expression, and so forgets that change.
    """
    return bool(session.is_modified(instance) or _state(instance).expired_attributes)


def _state(instance: object) -> Any:
    return importlib.import_module("sqlalchemy").inspect(instance)
