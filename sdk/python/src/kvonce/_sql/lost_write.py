"""Detects a write that is lost because two SQLAlchemy sessions overlap on one connection.

Savepoints form a stack, so a session that rolls back to its own also undoes whatever other
sessions have written since. Closing a session without a commit is such a rollback.
"""

import importlib
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from .._errors import HandlerError
from .find_sessions import find_sessions, is_flushing, joined_transactions

_LOST_WRITE = (
    "a session that closed or rolled back also undid a write of another session, which was made on the same "
    "connection while it was open; commit or close the first session before the other one writes, or use one "
    "session for both (docs/sql/python.md)"
)
_LOST_COMMIT = (
    "a session that closed or rolled back also undid its connection's commit(), which kvonce defers; call "
    "session.commit() instead (docs/sql/python.md)"
)
POSSIBLY_LOST_WRITE = f"consumer %r, key %r: a write is lost, unless repeated or undone on purpose: {_LOST_WRITE}"
# The function always runs in a savepoint, so the conditional mode creates one too.
_SAVEPOINT_MODES = ("create_savepoint", "conditional_savepoint")


@dataclass(frozen=True)
class _Savepoint:
    """What closing a session would roll back to."""

    on_connection: Any  # the connection's nested transaction
    in_session: Any  # the session's transaction


@dataclass(frozen=True)
class _Overlap:
    """A flush inside another session's savepoint."""

    writer: Any  # the flushing session's innermost transaction
    enclosing: _Savepoint
    targets: frozenset[object]  # see _flushed_targets
    may_be_intended: bool  # Without kvonce, the write might roll back with the other session too.


@dataclass(frozen=True)
class _Repeat:
    """A later flush of something that an undone overlap had written."""

    overlap: _Overlap
    target: object
    writer: Any  # the flushing session's innermost transaction


class LostWrites:
    """Follows the sessions that overlap on one call's connection.

    Only those sessions get listeners, because one on the Session class slows the whole program.
    """

    def __init__(self, connection: Any, earlier_sessions: list[Any]) -> None:
        self._connection = connection
        self._earlier_sessions = earlier_sessions
        self._calls_savepoint = connection.get_nested_transaction()
        self._overlaps: set[_Overlap] = set()
        self._repeats: set[_Repeat] = set()
        self._around_commits: set[_Savepoint] = set()  # They were open at the connection's commit().
        self._followed: set[Any] = set()  # sessions
        self._committed: set[Any] = set()  # their transactions
        self._ended: set[Any] = set()

    def record_flush(self, writer: Any) -> None:
        if self._connection.get_nested_transaction() is self._calls_savepoint:
            return  # No session has a savepoint inside the call.
        self._record_repeats(writer)
        self._record_overlaps(writer)

    def record_connections_commit(self) -> None:
        """The deferred commit releases no savepoint, so a session can still undo what preceded it."""
        for session in find_sessions(self._connection):
            savepoint = _open_savepoint(session, self._connection)
            if savepoint is not None:
                self._around_commits.add(savepoint)
                self._follow(session)

    def check(self, warn: Callable[[str], None]) -> None:
        """Raise an error for a write that is certainly lost, and warn of one that may be lost."""
        if any(map(self._is_rolled_back, self._around_commits)):
            raise HandlerError(_LOST_COMMIT, "HANDLER_FAILED", "not_applied")
        undone = self._undone_overlaps()
        if not undone:
            return
        unintended = [overlap for overlap in undone if not overlap.may_be_intended]
        missing = {(overlap, target) for overlap in unintended for target in overlap.targets}
        kept_repeats = [repeat for repeat in self._repeats if not self._is_abandoned(repeat.writer)]
        repeated = {(repeat.overlap, repeat.target) for repeat in kept_repeats}
        if missing - repeated:
            raise HandlerError(_LOST_WRITE, "HANDLER_FAILED", "not_applied")
        warn(POSSIBLY_LOST_WRITE)

    def close(self) -> None:
        for session in self._followed:
            _events().remove(session, "after_commit", self._after_commit)
            _events().remove(session, "after_transaction_end", self._after_transaction_end)

    def _record_repeats(self, writer: Any) -> None:
        for overlap in self._undone_overlaps():
            for target in overlap.targets & _flushed_targets(writer):
                self._repeats.add(_Repeat(overlap, target, _innermost_transaction(writer)))
                self._follow(writer)

    def _record_overlaps(self, writer: Any) -> None:
        is_helper = self._is_helper(writer)
        for other in find_sessions(self._connection):
            if other is writer:
                continue
            if is_helper and is_flushing(other):  # A listener's write, such as a history row, is part of that flush.
                continue
            savepoint = _open_savepoint(other, self._connection)
            if savepoint is None:
                continue
            targets = _flushed_targets(writer)
            if not targets:
                continue
            may_be_intended = is_helper and _join_mode(other) == "create_savepoint"
            self._overlaps.add(_Overlap(_innermost_transaction(writer), savepoint, targets, may_be_intended))
            self._follow(writer)
            self._follow(other)

    def _is_helper(self, session: Any) -> bool:
        """Report whether the function may have opened the session on another session's connection.

        A session that was redirected from the engine to this connection has the mode create_savepoint.
        """
        return _join_mode(session) != "create_savepoint" and session not in self._earlier_sessions

    def _undone_overlaps(self) -> list[_Overlap]:
        rolled_back = [overlap for overlap in self._overlaps if self._is_rolled_back(overlap.enclosing)]
        return [overlap for overlap in rolled_back if not self._is_abandoned(overlap.writer)]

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


def _open_savepoint(session: Any, connection: Any) -> _Savepoint | None:
    if _join_mode(session) not in _SAVEPOINT_MODES:
        return None
    savepoint = joined_transactions(session).get(connection)
    if savepoint is None or not savepoint.is_active:  # A failed flush rolls back at once.
        return None
    return _Savepoint(savepoint, session.get_transaction())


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
