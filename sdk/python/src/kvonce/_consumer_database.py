"""The connections of a SqlConsumer."""

import inspect
import os
import threading
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, TypeVar

from ._consumer_message import describe_error
from ._frameworks import release_django_connections
from ._sql_async import run_async
from ._sql_session import Session, run_blocking
from ._sql_tables import misconfigured

T = TypeVar("T")
Work = Callable[[Any, Session], Awaitable[T]]


class Database:
    """Reuses the connections that have no pool, until they have an error."""

    def __init__(self, connect: Callable[[], Any], dialect: str, is_async: bool) -> None:
        self._connect = connect
        self._dialect = dialect
        self._is_async = is_async
        self._idle: dict[tuple[int, int], list[Any]] = {}  # by process, and for SQLite by thread
        self._open_ones: dict[int, object] = {}  # by the ID of the connection

    async def transact(self, work: Work[T]) -> T:
        async def in_transaction(connection: Any, session: Session) -> T:
            async with session.own_transaction():
                return await work(connection, session)

        return await self.use(in_transaction)

    async def use(self, work: Work[T]) -> T:
        idle = self._idle.setdefault((os.getpid(), threading.get_ident() if self._dialect == "sqlite" else 0), [])
        connection = None
        with suppress(IndexError):
            connection = idle.pop()
        if connection is None:
            connection = await self._open()

        async def on_connection(session: Session) -> T:
            return await work(connection, session)

        try:
            if self._is_async:
                result = await run_async(connection, self._dialect, on_connection)
            else:
                result = run_blocking(connection, self._dialect, on_connection)
        except BaseException:
            await self._close(connection)
            release_django_connections()
            raise
        if hasattr(connection, "begin_nested"):  # SQLAlchemy has a pool, and a session would keep its objects.
            await self._close(connection)
        elif not _is_django(connection):  # Django keeps its own.
            idle.append(connection)
        return result

    async def close(self) -> None:
        for key in [key for key in self._idle if key[0] == os.getpid()]:  # A child must not end its parent's.
            for connection in self._idle.pop(key):
                await self._close(connection)

    async def _open(self) -> Any:
        try:
            connection = await self._resolve(self._connect())
        except (KeyError, TypeError, NameError, AttributeError, ImportError) as error:  # No outage causes these.
            raise misconfigured(f"connect has failed: {describe_error(error)}") from error
        if _is_django(connection) or hasattr(connection, "session_factory"):  # These are separate in each thread.
            return connection
        # One transaction's commit or rollback would include half of another.
        claim, is_closed = object(), getattr(connection, "closed", False) in (True, 1)
        if is_closed or self._open_ones.setdefault(id(connection), claim) is not claim:
            raise misconfigured("connect must open a new connection, but has returned one that is closed or in use")
        return connection

    async def _close(self, connection: Any) -> None:
        self._open_ones.pop(id(connection), None)  # A pool may hand it out again at once.
        if not getattr(connection, "in_atomic_block", False):
            with suppress(Exception):
                await self._resolve(connection.close())

    async def _resolve(self, value: Any) -> Any:
        return await value if self._is_async and inspect.isawaitable(value) else value


def _is_django(connection: object) -> bool:
    return hasattr(connection, "in_atomic_block")
