"""Keeps the order of events that an ORM's listener adds before the ORM has written, and so locked, their row."""

import importlib
import inspect
import re
import sys
from typing import Any

from .._sql.alchemy import SqlAlchemyCursor
from .._sql.find_sessions import find_sessions, is_flushing

# Attributes that we set on SQLAlchemy's objects: a connection's list of deferred inserts, and a
# session's mark that it has our listener. Deferred inserts always belong to the connection's
# innermost savepoint, because they are written before it opens another one.
_DEFERRED = "_kvonce_deferred_inserts"
_LISTENING = "_kvonce_writes_deferred_inserts"

# Matches a statement that opens or rolls back a savepoint, including those that SQLAlchemy sends.
# It excludes kvonce's own savepoints, which never enclose an insert.
_SAVEPOINT = re.compile(r"\s*(SAVEPOINT|ROLLBACK(?:\s+\w+)?\s+TO)\s+(?!\s|(?:SAVEPOINT )?kvonce_)", re.IGNORECASE)


def defer_insert(owner: Any, statement: str, values: tuple[object, ...]) -> bool:
    """If SQLAlchemy is about to write a flush's rows, run the statement after them, and return True.

    Otherwise the caller runs it, and no earlier insert is left to overtake.
    """
    connection = SqlAlchemyCursor(owner).connection()
    session = next(filter(_is_about_to_write, find_sessions(owner)), None)
    if session is None:
        _write(connection)
        return False
    listen = importlib.import_module("sqlalchemy.event").listen
    if _LISTENING not in vars(session):
        vars(session)[_LISTENING] = True
        listen(session, "after_flush", _write_after_flush)
    if _DEFERRED not in vars(connection):
        vars(connection)[_DEFERRED] = []
        listen(connection, "before_cursor_execute", _follow_savepoints)
        for name in ("commit", "prepare_twophase", "commit_twophase"):  # A flush without rows has no after_flush.
            listen(connection, name, _write_before_commit)
        for name in ("rollback", "rollback_savepoint", "rollback_twophase"):
            listen(connection, name, _discard)
    vars(connection)[_DEFERRED].append((statement, values))
    return True


def _is_about_to_write(session: Any) -> bool:
    """Return whether the session is in a flush that has not finished writing its rows.

    The result is true in before_flush and in mapper events, and false from after_flush on.
    """
    if not is_flushing(session):
        return False
    transaction = session._transaction
    has_begun_writing = transaction is not None and transaction.parent is not None and not transaction.nested
    return bool(session._warn_on_events) or not has_begun_writing


def _write(connection: Any, *_: object) -> None:
    deferred = vars(connection).get(_DEFERRED)
    while deferred:
        SqlAlchemyCursor(connection).execute(*deferred.pop(0))


def _follow_savepoints(connection: Any, _cursor: object, statement: object, *_: object) -> None:
    if isinstance(statement, str) and (match := _SAVEPOINT.match(statement)):
        (_write if match[1].upper() == "SAVEPOINT" else _discard)(connection)


def _write_after_flush(session: Any, _: object) -> None:
    for connection, *_rest in list(session.get_transaction()._connections.values()):
        _write(connection)


def _write_before_commit(connection: Any, *_: object) -> None:
    try:
        _write(connection)
    except BaseException:
        _discard(connection)
        connection.invalidate()  # After a failed commit, a Connection does not send ROLLBACK.
        raise


def _discard(connection: Any, *_: object) -> None:
    vars(connection)[_DEFERRED].clear()


def is_before_django_write() -> bool:
    """Report whether the caller is a receiver of pre_save or pre_delete. Only the stack shows that."""
    signals = sys.modules.get("django.db.models.signals")
    frame = inspect.currentframe()
    while signals and frame:
        is_sending = frame.f_code.co_qualname == "Signal.send"
        if is_sending and frame.f_locals.get("self") in (signals.pre_save, signals.pre_delete):
            return True
        frame = frame.f_back
    return False
