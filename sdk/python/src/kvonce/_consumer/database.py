"""The connections of a SqlConsumer."""

import inspect
import logging
import os
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractContextManager, AsyncExitStack, asynccontextmanager, suppress
from typing import Any, TypeVar

from .._consumer_message import describe_error
from .._frameworks import release_django_connections
from .._sql.async_session import run_async
from .._sql.deferred_commit import UNDONE_COMMIT
from .._sql.session import Session, run_blocking, type_name
from .._sql.tables import misconfigured
from .pool_slots import claiming_slot, needs_slot
from .transaction import own_transaction

T = TypeVar("T")
Work = Callable[[Any, Session], Awaitable[T]]
Context = Callable[[], AbstractContextManager[object]]

_log = logging.getLogger("kvonce")


class Database:
    """Reuses the connections that have no pool, until they have an error."""

    def __init__(
        self, consumer: str, connect: Callable[[], Any], context: Context, dialect: str, is_async: bool
    ) -> None:
        self._consumer = consumer  # only for a warning
        self._has_warned = False
        self._connect = connect
        self._context = context
        self._dialect = dialect
        self._is_async = is_async
        self._idle: dict[tuple[int, int], list[Any]] = {}  # by process, and for SQLite by thread
        self._claims: dict[int, object] = {}  # by the ID of each connection that is in use or idle

    async def transact(self, work: Work[T]) -> T:
        has_deferred_commit = False

        def on_deferred_commit() -> None:
            nonlocal has_deferred_commit
            has_deferred_commit = True

        async def in_transaction(connection: Any, session: Session) -> T:
            async with own_transaction(session, on_deferred_commit):
                return await work(connection, session)

        try:
            return await self.use(in_transaction)
        except Exception:
            if has_deferred_commit and not self._has_warned:
                self._has_warned = True
                _log.warning(UNDONE_COMMIT, self._consumer)
            raise

    async def use(self, work: Work[T]) -> T:
        with self._context():
            async with self._connection() as connection:

                async def on_connection(session: Session) -> T:
                    return await work(connection, session)

                if self._is_async:
                    return await run_async(connection, self._dialect, on_connection)
                return run_blocking(connection, self._dialect, on_connection)

    async def close(self) -> None:
        for key in [key for key in self._idle if key[0] == os.getpid()]:  # A child must not end its parent's.
            for connection in self._idle.pop(key):
                await self._close(connection)

    @asynccontextmanager
    async def _connection(self) -> AsyncIterator[Any]:
        idle = self._idle.setdefault((os.getpid(), threading.get_ident() if self._dialect == "sqlite" else 0), [])
        async with AsyncExitStack() as loan:
            try:
                connection, is_lent = idle.pop(), False
            except IndexError:
                connection, is_lent = await self._open_with_slot(loan)
            try:
                yield connection
            except BaseException:
                if getattr(connection, "open", None) is False:  # PyMySQL has lost it.
                    await self._close_idle(idle)
                await self._close(connection)
                release_django_connections()
                raise
            if is_lent:
                self._claims.pop(id(connection), None)
            elif hasattr(connection, "begin_nested"):  # SQLAlchemy has a pool, and a session would keep its objects.
                await self._close(connection)
            elif not _is_django(connection):  # Django keeps its own.
                idle.append(connection)

    async def _open_with_slot(self, loan: AsyncExitStack) -> tuple[Any, bool]:
        """Like `_open`, but leave one connection of a pool free. Only a connection shows its pool."""
        slot = await loan.enter_async_context(AsyncExitStack())  # It ends after the connection has returned.
        first_loan = await loan.enter_async_context(AsyncExitStack())
        connection, is_lent = await self._open(first_loan)
        pool = _pool_of(connection)
        if not is_lent or not needs_slot(pool):
            return connection, is_lent
        claim = slot.enter_context(claiming_slot(pool))
        if claim.is_granted():
            return connection, is_lent
        self._claims.pop(id(connection), None)
        await first_loan.aclose()  # It may be the last connection.
        await claim.wait(self._is_async)
        return await self._open(loan)

    async def _open(self, loan: AsyncExitStack) -> tuple[Any, bool]:
        """Return a connection, and whether a pool takes it back when `loan` ends."""
        try:
            connection = await self._resolve(self._connect())
        except (KeyError, TypeError, NameError, AttributeError, ImportError) as error:  # No outage causes these.
            raise misconfigured(f"connect has failed: {describe_error(error)}") from error
        if is_lent := not hasattr(connection, "commit"):
            connection = await self._borrow(connection, loan)
        pool = _pool_of(connection)
        if not is_lent and hasattr(pool, "putconn") and not getattr(pool, "close_returns", False):
            await self._resolve(pool.putconn(connection))
            raise misconfigured("pass pool.connection instead of pool.getconn, whose connections would never return")
        # Django's connection and SQLAlchemy's scoped session are proxies for a separate object in
        # each thread, so the check below does not apply to them.
        if _is_django(connection) or hasattr(connection, "session_factory"):
            return connection, is_lent
        # One transaction's commit or rollback would include half of another.
        claim, is_closed = object(), getattr(connection, "closed", False) in (True, 1)
        if is_closed or self._claims.setdefault(id(connection), claim) is not claim:
            raise misconfigured("connect must open a new connection, but has returned one that is closed or in use")
        return connection, is_lent

    async def _borrow(self, lender: Any, loan: AsyncExitStack) -> Any:
        connection = None
        if self._is_async and hasattr(lender, "__aenter__"):
            connection = await loan.enter_async_context(lender)
        elif hasattr(lender, "__enter__"):
            connection = loan.enter_context(lender)
        if not hasattr(connection, "commit") or hasattr(connection, "begin_nested"):
            raise misconfigured(
                f"connect has returned {type_name(lender)}; pass a function that opens a connection, such as "
                "engine.connect, a sessionmaker or pool.connection, and use asyncio there only if the handler does"
            )
        return connection

    async def _close_idle(self, idle: list[Any]) -> None:
        """If a proxy has dropped these too, each would cost another read timeout."""
        with suppress(IndexError):  # Other threads take connections meanwhile.
            while idle:
                await self._close(idle.pop())

    async def _close(self, connection: Any) -> None:
        self._claims.pop(id(connection), None)  # A pool may hand it out again at once.
        if not getattr(connection, "in_atomic_block", False):
            with suppress(Exception):
                await self._resolve(connection.close())

    async def _resolve(self, value: Any) -> Any:
        return await value if self._is_async and inspect.isawaitable(value) else value


def _pool_of(connection: object) -> Any:
    """Return the psycopg pool that has lent the connection, or None."""
    return getattr(connection, "_pool", None)


def _is_django(connection: object) -> bool:
    return hasattr(connection, "in_atomic_block")
