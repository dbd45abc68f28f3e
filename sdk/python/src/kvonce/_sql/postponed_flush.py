"""Keeps a key from committing without the objects that its function has left for a session's commit hooks.

The caller can discard those objects before its commit, for example with refresh() or expunge_all().
"""

import importlib
from typing import Any
from weakref import WeakKeyDictionary

from .._errors import invalid
from .find_sessions import is_flushing
from .write_guard import guarding_writes

_UNWRITTEN = (
    "the transaction would commit without the changes of a message, which once() has left unflushed for the "
    "session's commit hooks; roll back, and next time commit the session, or flush it, before you refresh, expire "
    "or expunge its objects, set an attribute back, or commit its connection (docs/sql/python.md#commit-hooks)"
)

# For each transaction of a connection, the tokens of the flushes that it still needs.
_needed_flushes: WeakKeyDictionary[Any, set[object]] = WeakKeyDictionary()


def postpone_flush(session: Any, transaction: Any) -> None:
    """Require that the session's changes are flushed in this transaction or savepoint of its connection."""
    if not isinstance(session.flush, _CheckedFlush):
        session.flush = _CheckedFlush(session)
    session.flush.require(transaction)


class _CheckedFlush:
    """Replaces one session's flush(), because the check must precede listeners that may rewrite the changes."""

    def __init__(self, session: Any) -> None:
        self._session = session
        self._flush = session.flush
        self._token = object()
        self._transaction: Any = None
        self._changes: list[tuple[Any, set[str]]] = []  # each object, with its changed attributes if it is dirty
        _events().listen(session, "do_orm_execute", self._check)  # A query could reload an expired attribute.
        _events().listen(session, "before_commit", self._check)

    def require(self, transaction: Any) -> None:
        self._check()  # The changes of a nested call may still be waiting.
        self._changes = _changes_of(self._session)
        self._transaction = transaction
        if not self._changes:
            return
        _needed_flushes.setdefault(transaction, set()).add(self._token)
        if not _events().contains(transaction.connection, "commit", _check_connections_commit):
            _events().listen(transaction.connection, "commit", _check_connections_commit)

    def __call__(self, *args: Any, **kwargs: Any) -> None:
        if not self._is_required():
            self._flush(*args, **kwargs)
            return
        self._check()
        with guarding_writes(self._session, self._transaction.connection, [self._session]):
            self._flush(*args, **kwargs)
        self._changes = []
        _needed_flushes[self._transaction].discard(self._token)

    def _is_required(self) -> bool:
        return bool(self._changes) and self._transaction.is_active and not is_flushing(self._session)

    def _check(self, *_: object) -> None:
        if not self._is_required():
            return
        for instance, attributes in self._changes:
            if instance not in self._session or (attributes and not attributes <= _changed_attributes(instance)):
                raise invalid(_UNWRITTEN)


def _changes_of(session: Any) -> list[tuple[Any, set[str]]]:
    changes: list[tuple[Any, set[str]]] = [(instance, set()) for instance in (*session.new, *session.deleted)]
    for instance in session.dirty:
        if attributes := _changed_attributes(instance):
            changes.append((instance, attributes))
    return changes


def _changed_attributes(instance: Any) -> set[str]:
    state = importlib.import_module("sqlalchemy").inspect(instance)
    return {attribute.key for attribute in state.attrs if attribute.history.has_changes()}


def _check_connections_commit(connection: Any) -> None:
    if _needed_flushes.get(connection.get_transaction()):
        connection.invalidate()  # After a failed commit, a Connection does not send ROLLBACK.
        raise invalid(_UNWRITTEN)


def _events() -> Any:
    return importlib.import_module("sqlalchemy.event")
