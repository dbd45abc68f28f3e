"""Detects a write that is lost because two SQLAlchemy sessions overlap on one connection.

Savepoints form a stack, so a session that rolls back to its own also undoes whatever other
sessions have written since. Closing a session without a commit is such a rollback.
"""

import importlib
from dataclasses import dataclass
from typing import Any

from .._errors import HandlerError
from .find_sessions import is_flushing
from .write_author import WriteAuthors

_LOST_WRITE = (
    "a session that closed or rolled back also undid a write of another session or of the connection itself, which "
    "was made while it was open; commit or close the first session before the other write, or use one "
    "session for both (docs/sql/python.md)"
)
_LOST_COMMIT = (
    "a session that closed or rolled back also undid its connection's commit(), which kvonce defers; call "
    "session.commit() instead (docs/sql/python.md)"
)
# The function always runs in a savepoint, so the conditional mode creates one too.
_SAVEPOINT_MODES = ("create_savepoint", "conditional_savepoint")


@dataclass(frozen=True)
class _Savepoint:
    """What a session can roll back to."""

    session: Any
    on_connection: Any  # the connection's nested transaction
    in_session: Any  # the session's transaction


@dataclass(frozen=True)
class _Overlap:
    """A write inside another session's savepoint."""

    writer: Any  # the writing session's innermost transaction, or None for the connection itself
    enclosing: _Savepoint


class LostWrites:
    """Follows the sessions that overlap on one call's connection.

    Only those sessions get listeners, because one on the Session class slows the whole program.
    """

    def __init__(self, connection: Any, earlier_sessions: list[Any]) -> None:
        self._connection = connection
        self._earlier_sessions = earlier_sessions
        self._authors = WriteAuthors(earlier_sessions)
        self._savepoints: list[_Savepoint] = []
        self._overlaps: set[_Overlap] = set()
        self._around_commits: set[_Savepoint] = set()  # They were open at the connection's commit().
        self._followed: set[Any] = set()  # sessions
        self._committed: set[Any] = set()  # their transactions
        self._ended: set[Any] = set()

    def record_begin(self, session: Any, transaction: Any) -> None:
        self._authors.record_begin(session)
        if transaction.nested or _join_mode(session) in _SAVEPOINT_MODES:
            savepoint = _Savepoint(session, self._connection.get_nested_transaction(), transaction)
            self._savepoints = [*self._open_savepoints(), savepoint]

    def has_open_savepoint(self) -> bool:
        return bool(self._open_savepoints())

    def record_write(self) -> None:
        self.record_write_of(self._authors.current())

    def record_write_of(self, writer: Any) -> None:
        """The writer is a session, or None for the connection itself."""
        for savepoint in self._open_savepoints():
            if self._writes_for(writer, savepoint.session):
                continue
            self._follow(savepoint.session)
            if writer is None:
                self._overlaps.add(_Overlap(None, savepoint))
            else:
                self._overlaps.add(_Overlap(_innermost_transaction(writer), savepoint))
                self._follow(writer)

    def record_connections_commit(self) -> None:
        """The deferred commit releases no savepoint, so a session can still undo what preceded it."""
        for savepoint in self._open_savepoints():
            self._around_commits.add(savepoint)
            self._follow(savepoint.session)

    def check(self) -> None:
        """Raise an error if a write is lost."""
        if any(map(self._is_rolled_back, self._around_commits)):
            raise HandlerError(_LOST_COMMIT, "HANDLER_FAILED", "not_applied")
        for overlap in self._overlaps:
            if self._is_rolled_back(overlap.enclosing) and not self._is_abandoned(overlap.writer):
                raise HandlerError(_LOST_WRITE, "HANDLER_FAILED", "not_applied")

    def close(self) -> None:
        self._authors.close()
        for session in self._followed:
            _events().remove(session, "after_commit", self._after_commit)
            _events().remove(session, "after_transaction_end", self._after_transaction_end)

    def _open_savepoints(self) -> list[_Savepoint]:
        return [savepoint for savepoint in self._savepoints if savepoint.on_connection.is_active]

    def _writes_for(self, writer: Any, session: Any) -> bool:
        """Report whether the write is the session's own, so that the session may undo it.

        That includes a history row, which a listener of its flush writes through a helper session.
        A session that was redirected from the engine to this connection has the mode create_savepoint.
        """
        if writer is session:
            return True
        is_helper = _join_mode(writer) != "create_savepoint" and writer not in self._earlier_sessions
        return is_helper and is_flushing(session)

    def _is_rolled_back(self, savepoint: _Savepoint) -> bool:
        return not savepoint.on_connection.is_active and savepoint.in_session not in self._committed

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


def _join_mode(session: Any) -> str | None:
    return getattr(session, "join_transaction_mode", None)  # SQLAlchemy 1.4 has none.


def _innermost_transaction(session: Any) -> Any:
    return session.get_nested_transaction() or session.get_transaction()
