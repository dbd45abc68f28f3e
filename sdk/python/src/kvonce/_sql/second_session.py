"""Detects a SQLAlchemy session that writes outside the transaction of the running function.

It listens to the flushes of sessions, and passes those inside the transaction to the check for lost
writes. An engine's listener would slow every statement, and report readers too.
"""

import importlib
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from functools import cache
from typing import Any

from .find_sessions import joined_transactions
from .lost_write import LostWrites

SECOND_SESSION = (
    "consumer %r: its handler wrote through another session on the same engine, which commits separately, so a "
    "redelivery can repeat those writes; pass a Connection, and let the handler create its sessions with "
    'bind=connection and join_transaction_mode="create_savepoint" (docs/sql/python.md)'
)


@dataclass
class _Call:
    connection: Any
    warn: Callable[[str], None]
    lost_writes: LostWrites
    is_running: bool = True  # A task that the function starts inherits this object, and can outlast the call.


_current_call: ContextVar[_Call | None] = ContextVar("kvonce_sqlalchemy_call", default=None)


def listen_to_sessions() -> None:
    """Register the listener, if the program uses SQLAlchemy.

    Call this early, because SQLAlchemy does not support adding a listener while another thread
    runs that event.
    """
    if sys.modules.get("sqlalchemy"):
        _register_listener()


@contextmanager
def watching_sessions(connection: Any, earlier_sessions: list[Any], warn: Callable[[str], None]) -> Iterator[None]:
    """Report each flush in this thread or task that uses another connection of the same engine.

    Fail the block if one session on this connection has undone the write of another.
    """
    listen_to_sessions()  # The inbox may have been constructed before SQLAlchemy was imported.
    call = _Call(connection, warn, LostWrites(connection, earlier_sessions))
    token = _current_call.set(call)
    try:
        yield
        call.lost_writes.check(warn)
    finally:
        call.is_running = False
        call.lost_writes.close()
        _current_call.reset(token)


def report_deferred_commit(owner: Any) -> None:
    call = _current_call.get()
    if call is not None and call.is_running and owner is call.connection:
        call.lost_writes.record_connections_commit()


@cache  # once for each process
def _register_listener() -> None:
    session_class = importlib.import_module("sqlalchemy.orm").Session
    importlib.import_module("sqlalchemy.event").listen(session_class, "after_flush", _after_flush)


def _after_flush(session: Any, _: object) -> None:
    call = _current_call.get()
    if call is None or not call.is_running:
        return
    for connection in joined_transactions(session):
        if connection is call.connection:
            call.lost_writes.record_flush(session)
        # Engine.execution_options returns another engine with the same pool.
        elif connection.engine.pool is call.connection.engine.pool:
            call.warn(SECOND_SESSION)
