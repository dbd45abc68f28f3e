"""Runs the logic of the SQL inbox and outbox on asyncio connections."""

import asyncio
import importlib
import inspect
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from contextvars import ContextVar
from typing import Any, Protocol

from .._cancellation import cancellations
from .._errors import invalid
from .commit import refuse_aborted_commit, refuse_commit
from .session import Session, T, Work, complete, type_name, unsupported

_OVERLAP_SECONDS = 30.0

# Each call is represented by an event that is set when it ends.
_innermost: dict[object, asyncio.Event] = {}  # by connection
_enclosing: ContextVar[tuple[asyncio.Event, ...]] = ContextVar("kvonce_sql_calls", default=())


class AsyncSqlConnection(Protocol):
    """psycopg's `AsyncConnection`, or SQLAlchemy's `AsyncSession` or `AsyncConnection`."""

    async def commit(self) -> object: ...
    async def rollback(self) -> object: ...


class _AwaitingSession(Session):
    async def resolve(self, value: Any) -> Any:
        return await value if inspect.isawaitable(value) else value

    async def execute(self, statement: str, *values: object) -> int:
        before = cancellations()
        rows = await super().execute(statement, *values)
        if cancellations() > before:  # On Python 3.11, psycopg loses a cancellation that coincides with a response.
            raise asyncio.CancelledError
        return rows

    def guard_commit(self) -> None:
        driver = self._cursor.connection().connection.driver_connection if self._is_sqlalchemy else self._connection
        if hasattr(driver, "pgconn"):  # asyncpg does not report that state.
            refuse_aborted_commit(driver)

    async def sleep(self, seconds: float) -> None:
        await self.resolve(asyncio.sleep(seconds))


class _GreenletSession(_AwaitingSession):
    """Runs inside SQLAlchemy's `run_sync`, where blocking calls yield to the event loop."""

    async def resolve(self, value: Any) -> Any:
        return importlib.import_module("sqlalchemy.util").await_only(value) if inspect.isawaitable(value) else value


async def run_async(connection: Any, dialect: str, work: Work[T]) -> T:
    connection = to_async_connection(connection)
    async with _exclusive(connection):
        if hasattr(connection, "run_sync"):  # SQLAlchemy invalidates a connection whose statement is cancelled.
            result: T = await connection.run_sync(lambda owner: complete(_GreenletSession(owner, dialect).run(work)))
            return result
        try:
            return await _AwaitingSession(connection, dialect).run(work)
        except asyncio.CancelledError:
            # The cancellation may have interrupted the savepoint's release or rollback.
            if connection.info.transaction_status.name != "IDLE":
                refuse_commit(connection, "a call of the SQL inbox or outbox was cancelled")
            raise


def to_async_connection(connection: Any) -> Any:
    if hasattr(connection, "session_factory"):  # async_scoped_session
        connection = connection()
    if hasattr(connection, "run_sync"):
        driver = (connection.get_bind() if hasattr(connection, "get_bind") else connection).dialect.driver
        if driver not in ("psycopg", "asyncpg"):
            raise unsupported(f"SQLAlchemy's {driver} driver")
    elif not (hasattr(connection, "pgconn") and inspect.iscoroutinefunction(connection.commit)):
        raise unsupported(type_name(connection))
    return connection


@asynccontextmanager
async def _exclusive(connection: object) -> AsyncIterator[None]:
    """Savepoints form a stack, so one call's rollback would silently undo part of a concurrent call."""
    outer = _innermost.get(connection)
    if outer and outer not in _enclosing.get():
        # The error makes the caller roll back, after which the other call would run outside the transaction.
        with suppress(TimeoutError):
            async with asyncio.timeout(_OVERLAP_SECONDS):  # The other call may be waiting for this one.
                while (other := _innermost.get(connection)) and other not in _enclosing.get():
                    await other.wait()
        raise invalid("another task was using this connection; await each call before the next one")
    call = _innermost[connection] = asyncio.Event()
    token = _enclosing.set((*_enclosing.get(), call))
    try:
        yield
    finally:
        call.set()
        if _innermost.get(connection) is call:
            del _innermost[connection]
            if outer and not outer.is_set():
                _innermost[connection] = outer
        _enclosing.reset(token)
