"""Fails a call whose function makes a SQLAlchemy write that would not commit with the key.

It rejects a write on another connection of the same engine, and passes those on the call's own
connection to the check for lost writes. It listens to the dialect's events, because the engine's
would slow every statement in the process by 20% or more.
"""

import importlib
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import cache
from typing import Any
from weakref import WeakSet

from .._errors import HandlerError
from .find_sessions import joined_transactions
from .lost_write import LostWrites
from .write_statement import is_write

_SECOND_SESSION = (
    "the function, or a task that it started, tried to write through another session or connection of the same "
    "engine, which commits separately, so a redelivery would repeat or lose the write; write through the function's "
    "argument, or pass a Connection and create the sessions with bind=connection and "
    'join_transaction_mode="create_savepoint"; for a write that must commit separately, use a second engine '
    "(docs/sql/python.md#sqlalchemy)"
)


@dataclass
class _Call:
    connection: Any
    lost_writes: LostWrites
    refusal: HandlerError | None = None  # why the call must fail, even if its function catches the error
    is_running: bool = True  # A task that the function starts inherits this object, and can outlast the call.
    # The states of the objects that the function added to a session, which itself holds the unflushed ones.
    added: WeakSet[Any] = field(default_factory=WeakSet)


_calls: ContextVar[tuple[_Call, ...]] = ContextVar("kvonce_sqlalchemy_calls", default=())  # innermost first


def listen_to_sqlalchemy() -> None:
    """Register the listeners, if the program uses SQLAlchemy.

    Call this early, because SQLAlchemy does not support adding a listener while another thread
    runs that event.
    """
    if sys.modules.get("sqlalchemy"):
        _register_listeners()


@contextmanager
def guarding_writes(owner: Any, connection: Any, earlier_sessions: list[Any]) -> Iterator[None]:
    """Fail the block if it tries to write outside the connection's transaction, or loses a write inside it."""
    listen_to_sqlalchemy()  # The inbox may have been constructed before SQLAlchemy was imported.
    call = _Call(connection, LostWrites(connection, earlier_sessions))
    with _running(call):
        try:
            yield
        except Exception:
            if call.refusal is None:
                raise
    if call.refusal is not None:  # The function's own error may lack the remedy, or be a verdict such as GiveUp.
        raise call.refusal
    if any(_awaits_separate_flush(state, connection) for state in call.added):
        raise _refused(_SECOND_SESSION)
    call.lost_writes.check()
    if outer := _call_on(connection):  # A session of the outer function can still undo this whole call.
        outer.lost_writes.record_write_of(None if owner is connection else earlier_sessions[0])


@contextmanager
def unguarded() -> Iterator[None]:
    token = _calls.set(())
    try:
        yield
    finally:
        _calls.reset(token)


def refuse(reason: str) -> HandlerError:
    """Make the innermost running call fail, and return the error to raise in its function."""
    error = _refused(reason)
    if call := next(_running_calls(), None):
        call.refusal = error
    return error


def is_refused() -> bool:
    """Report whether the innermost running call will fail, whatever its function does."""
    call = next(_running_calls(), None)
    return call is not None and call.refusal is not None


def report_deferred_commit(owner: Any) -> None:
    call = next(_running_calls(), None)
    if call is not None and owner is call.connection:
        call.lost_writes.record_connections_commit()


@contextmanager
def _running(call: _Call) -> Iterator[None]:
    token = _calls.set((call, *_running_calls()))
    try:
        yield
    finally:
        call.is_running = False
        call.lost_writes.close()
        _calls.reset(token)


def _running_calls() -> Iterator[_Call]:
    return (call for call in _calls.get() if call.is_running)


def _call_on(connection: Any) -> _Call | None:
    return next((call for call in _running_calls() if call.connection is connection), None)


def _refused(reason: str) -> HandlerError:
    return HandlerError(reason, "HANDLER_FAILED", "not_applied")


@cache  # once for each process
def _register_listeners() -> None:
    listen = importlib.import_module("sqlalchemy.event").listen
    dialect_class = importlib.import_module("sqlalchemy.engine").Dialect
    listen(dialect_class, "do_execute", _before_execute)
    listen(dialect_class, "do_executemany", _before_execute)
    listen(dialect_class, "do_execute_no_params", _before_execute_without_parameters)
    session_class = importlib.import_module("sqlalchemy.orm").Session
    listen(session_class, "after_begin", _after_begin)
    listen(session_class, "transient_to_pending", _after_add, raw=True)


def _before_execute(_cursor: object, statement: str, _parameters: object, context: Any) -> None:
    """This runs for every statement in the process, so it must do no more than this outside a call."""
    if _calls.get() and context is not None:
        _check_statement(context.root_connection, statement)


def _before_execute_without_parameters(cursor: object, statement: str, context: Any) -> None:
    _before_execute(cursor, statement, (), context)


def _after_begin(session: Any, transaction: Any, connection: Any) -> None:
    if _calls.get() and (call := _call_on(connection)):
        call.lost_writes.record_begin(session, transaction)


def _after_add(_session: object, state: Any) -> None:
    if _calls.get():
        for call in _running_calls():
            call.added.add(state)


def _awaits_separate_flush(state: Any, connection: Any) -> bool:
    """Report whether the object would be inserted later, on another connection of the same engine."""
    session = state.session
    if not state.pending or session is None or connection in joined_transactions(session):
        return False
    with suppress(importlib.import_module("sqlalchemy.exc").UnboundExecutionError):
        bind = session.get_bind(state.mapper)
        return bind is not connection and bind.engine.pool is connection.engine.pool
    return False


def _check_statement(connection: Any, statement: str) -> None:
    # Engine.execution_options returns another engine with the same pool.
    call = next((call for call in _running_calls() if call.connection.engine.pool is connection.engine.pool), None)
    if call is None:
        return
    # In SQLAlchemy 1.4, Connection.execution_options returns another object with the same transaction.
    if connection.get_transaction() is call.connection.get_transaction():
        if call.lost_writes.has_open_savepoint() and is_write(statement, connection.dialect.name):
            call.lost_writes.record_write()
    elif is_write(statement, connection.dialect.name):
        call.refusal = _refused(_SECOND_SESSION)
        raise call.refusal
