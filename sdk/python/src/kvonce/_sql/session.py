"""The differences between DB-API drivers, Django and SQLAlchemy, as far as the SQL inbox and outbox meet them.

The logic is written once, as coroutines on a Session. On a blocking connection they never suspend, so
`run_blocking` needs no event loop.
"""

import importlib
import inspect
import re
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    ExitStack,
    asynccontextmanager,
    nullcontext,
    suppress,
)
from functools import partial
from typing import Any, Protocol, TypeVar

from .._errors import HandlerError, InvalidArgumentError, KvonceError, OutcomeUnknownError, UnavailableError, invalid
from .alchemy import SqlAlchemyCursor, flush, has_begun, has_work, nested_transaction, restoring_database
from .commit_hooks import abandoning_on_failure, awaits_real_commit
from .deferred_commit import UNDONE_COMMIT, committing_afterwards
from .find_sessions import find_sessions, has_unflushed_objects, is_in_block
from .private import private_member, require_sqlalchemy_members
from .rollback import without_rollback
from .watcher import calls

T = TypeVar("T")
Work = Callable[["Session"], Coroutine[Any, Any, T]]

# After a deadlock, a serialization failure or the loss of its savepoint, a call's changes can no longer be committed.
_ENDED = re.compile(r"\[(40001|40P01|1213|3101|25P01|3B001|1305)\]|\[None\] no such savepoint")
_MISSING_SAVEPOINT = re.compile(r"\[(3B001|1305)\]|\[None\] no such savepoint")
_MYSQL_IN_TRANSACTION = 1
LIBPQ_ACTIVE = 1
_LIBPQ_IN_TRANSACTION = 2


class SqlConnection(Protocol):
    """A blocking DB-API connection, or Django's `connection`."""

    def cursor(self) -> Any: ...
    def commit(self) -> object: ...
    def rollback(self) -> object: ...


class SqlAlchemyConnection(Protocol):
    """SQLAlchemy's blocking `Session` or `Connection`."""

    def begin_nested(self) -> Any: ...
    def commit(self) -> object: ...
    def rollback(self) -> object: ...


class Session:
    """A cursor on the caller's connection, for the length of one call."""

    def __init__(self, connection: Any, dialect: str) -> None:
        self._is_sqlalchemy = hasattr(connection, "begin_nested")
        if self._is_sqlalchemy:
            require_sqlalchemy_members()
        self._connection = connection
        self._dialect = dialect
        self._is_django = hasattr(connection, "in_atomic_block")
        self._placeholder = "?" if dialect == "sqlite" and not self._is_django else "%s"
        self._cursor = SqlAlchemyCursor(connection) if self._is_sqlalchemy else connection.cursor()
        self._savepoint_users: list[Any] = []  # SQLAlchemy's connection and sessions in the latest savepoint
        self._has_run_function = False

    async def resolve(self, value: Any) -> Any:
        """Return the result of a call to the driver or to the caller's function. Subclasses await it."""
        return value

    async def run(self, work: Work[T]) -> T:
        calls[self] = time.monotonic()
        try:
            return await work(self)
        finally:
            calls.pop(self, None)
            with suppress(Exception):  # A lost connection must not hide the error that reported it.
                await self.resolve(self._cursor.close())

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251

    def with_placeholders(self, statement: str) -> str:
        return statement.replace("?", self._placeholder)

    async def execute(self, statement: str, *values: object) -> int:
        if values:
            await self.resolve(self._cursor.execute(self.with_placeholders(statement), values))
        else:
            await self.resolve(self._cursor.execute(statement))
        return int(self._cursor.rowcount)

    async def rows(self, statement: str, *values: object) -> list[list[Any]]:
        await self.execute(statement, *values)
        rows = await self.resolve(self._cursor.fetchall())
        return [list(row.values() if isinstance(row, Mapping) else row) for row in rows]

    async def query(self, statement: str, *values: object) -> list[Any]:
        """Return the columns of the statement's only row."""
        rows = await self.rows(statement, *values)
        if not rows:
            raise UnavailableError("the row disappeared while it was locked; try again", "UNAVAILABLE", "not_applied")
        return rows[0]

    async def number(self, statement: str) -> int:
        return int((await self.query(statement))[0] or 0)

    def transaction(self) -> AbstractAsyncContextManager[None]:
        return self._atomic() if self._is_django else self._transaction()

    def has_unflushed_objects(self) -> bool:
        return self._is_sqlalchemy and has_unflushed_objects(self._connection)

    def may_have_transaction(self) -> bool:
        """Report whether `transaction` could commit one that the caller has begun. With Django, it joins that."""
        return has_begun(self._connection) if self._is_sqlalchemy else not self._is_django

    def driver_reports_transaction(self) -> bool:
        driver = self._cursor.connection().connection.driver_connection if self._is_sqlalchemy else self._connection
        return _in_transaction(driver)

    def is_enclosed(self) -> bool:
        """After `transaction`, report whether its work still depends on the commit of an outer one."""
        if self._is_django:
            return bool(self._connection.in_atomic_block or not self._connection.get_autocommit())
        bind: Any = getattr(self._connection, "bind", None)  # A Session can join a Connection's transaction.
        return self._is_sqlalchemy and hasattr(bind, "in_transaction") and bool(bind.in_transaction())

    def is_in_block(self) -> bool:
        """Report whether a `with` block of SQLAlchemy or psycopg owns the transaction, and so forbids a commit."""
        owner = self._connection() if hasattr(self._connection, "session_factory") else self._connection
        if self._is_sqlalchemy:
            return is_in_block(owner)
        return hasattr(owner, "pgconn") and bool(private_member("psycopg", owner, "_num_transactions"))

    def is_streaming(self) -> bool:
        """During a stream, another statement blocks psycopg forever, and makes PyMySQL silently discard the rest."""
        driver = self._connection
        if self._is_sqlalchemy and has_begun(driver):
            driver = self._cursor.connection().connection.driver_connection
        if hasattr(driver, "server_status"):
            return bool(private_member("PyMySQL", private_member("PyMySQL", driver, "_result"), "unbuffered_active"))
        return getattr(getattr(driver, "info", None), "transaction_status", None) == LIBPQ_ACTIVE

    async def use_read_committed(self) -> None:
        """Set the level of MySQL's next transaction, which is possible only between transactions."""
        if not self._is_django:
            await self.resolve(self._connection.commit())
        elif self._connection.in_atomic_block or not self._connection.get_autocommit():
            return  # Django's default is that level.
        await self.execute("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")

    def savepoint(self, name: str, warn: Callable[[str], None]) -> AbstractAsyncContextManager[None]:
        """Undo the block's changes if it raises. Reject a connection that is outside a transaction.

        `warn` gets the text of a warning, with a placeholder for the consumer's name.
        """
        if self._is_sqlalchemy:
            return self._nested(name, warn)
        if not self._is_django:
            return self._savepoint(name)
        self._require_atomic_block()
        return self._atomic()

    def without_rollback(self) -> AbstractContextManager[None]:
        """Inside `savepoint`, keep the caller's function from rolling back SQLAlchemy's transaction."""
        self._has_run_function = True
        return without_rollback(self._savepoint_users) if self._is_sqlalchemy else nullcontext()

    def guard_commit(self) -> None:
        """Make the caller's commit fail if another task's statement aborts the transaction. Only asyncio needs it."""

    async def require_transaction(self, name: str = "kvonce_probe") -> None:
        if self._is_django:
            self._require_atomic_block()
        else:
            await self._open_savepoint(name)
            await self.execute(f"RELEASE SAVEPOINT {name}")

    async def has_transaction(self) -> bool:
        try:
            await self.require_transaction()
        except InvalidArgumentError:
            return False
        return True

    def sqlalchemy_owner(self) -> Any:
        """Return the caller's Session or Connection, or None for another kind of connection."""
        return self._connection if self._is_sqlalchemy else None

    def flush(self) -> None:
        """Write the objects that an ORM has buffered."""
        if self._is_sqlalchemy:
            flush(self._connection)

    def _require_atomic_block(self) -> None:
        if not self._connection.in_atomic_block:
            raise _outside("set ATOMIC_REQUESTS or use transaction.atomic()")

    @asynccontextmanager
    async def _atomic(self) -> AsyncIterator[None]:
        """Django must know of a rollback, to discard on_commit callbacks and to accept further queries."""
        transaction = importlib.import_module("django.db.transaction")
        if transaction.get_connection(self._connection.alias).connection is not self._connection.connection:
            raise invalid("a Django connection must be this thread's entry in django.db.connections")
        with transaction.atomic(using=self._connection.alias):
            yield

    @asynccontextmanager
    async def _nested(self, name: str, warn: Callable[[str], None]) -> AsyncIterator[None]:
        has_earlier_work = has_work(self._connection)
        connection = self._cursor.connection()
        if self._dialect == "sqlite" and _begins_at_first_write(connection.connection.dbapi_connection):
            await self.execute("BEGIN IMMEDIATE")
        await self.require_transaction(name)  # SQLAlchemy does not check that the database is in a transaction.
        self.guard_commit()
        transaction = connection.get_transaction()
        sessions = find_sessions(self._connection)
        hooked_sessions = [session for session in sessions if awaits_real_commit(session, connection)]
        self._savepoint_users = [connection, *sessions]
        committers = sessions[::-1]  # The last session has the innermost savepoint.
        closable = []
        if connection is self._connection:  # Otherwise a session controls the connection's transaction.
            committers.append(connection)
            closable = sessions
        with committing_afterwards(committers, closable, partial(warn, UNDONE_COMMIT)), ExitStack() as stack:
            for session in hooked_sessions:
                stack.enter_context(abandoning_on_failure(session, has_earlier_work, lambda: self._has_run_function))
            if hooked_sessions and self._dialect == "mysql":  # Abandoning a session returns its connection to the pool.
                stack.enter_context(restoring_database(connection))
            try:
                with nested_transaction(self._connection, sessions, hooked_sessions, connection):
                    yield
            except Exception as error:
                if any(not session.is_active for session in hooked_sessions):
                    raise  # A failed flush has ended the transaction, which abandoning_on_failure reports.
                if not transaction.is_active and not connection.invalidated:
                    raise ended(error) from error
                if closable and _MISSING_SAVEPOINT.match(describe(error)):  # One closed, and undid its own savepoint.
                    raise ended(error) from error
                raise
            finally:
                self._cursor.is_guarded = False  # What follows, such as confirming a duplicate, is safe to repeat.

    @asynccontextmanager
    async def _transaction(self) -> AsyncIterator[None]:
        try:
            yield
        except BaseException:
            with suppress(Exception):  # The first error explains more.
                await self.resolve(self._connection.rollback())
            raise
        await self.resolve(self._connection.commit())

    @asynccontextmanager
    async def _savepoint(self, name: str) -> AsyncIterator[None]:
        await self._open_savepoint(name)
        self.guard_commit()
        try:
            yield
            await self.execute(f"RELEASE SAVEPOINT {name}")
        except BaseException as error:
            try:
                await self.execute(f"ROLLBACK TO SAVEPOINT {name}")
                await self.execute(f"RELEASE SAVEPOINT {name}")
            except Exception as undo_error:
                if isinstance(error, Exception) and not _ENDED.match(describe(error)):
                    self._report_failed_undo(error, undo_error)
            raise

    def _report_failed_undo(self, error: Exception, undo_error: Exception) -> None:
        if not _ENDED.match(describe(undo_error)):
            text = f"cannot undo a failed call ({undo_error}); roll back the transaction"
            raise OutcomeUnknownError(text, "UNAVAILABLE", "unknown") from error
        is_unknown = isinstance(error, HandlerError) and error.outcome == "unknown"
        if not is_unknown and not isinstance(error, getattr(self._connection, "Error", ())):
            raise ended(error) from error  # The error itself would suggest that only this call was undone.

    async def _open_savepoint(self, name: str) -> None:
        driver = self._cursor.connection().connection if self._is_sqlalchemy else self._connection
        if self._dialect == "sqlite" and getattr(driver, "in_transaction", True) is False:
            raise _outside("execute BEGIN IMMEDIATE first")  # There, a savepoint would start a transaction.
        try:
            await self.execute(f"SAVEPOINT {name}")
            if self._dialect == "mysql":  # There, a savepoint outside a transaction is ignored.
                await self.execute(f"ROLLBACK TO SAVEPOINT {name}")
        except Exception as error:
            if describe(error).startswith(("[25P01]", "[1305]")):
                raise _outside("begin one, or turn autocommit off") from error
            raise


def _in_transaction(driver: Any) -> bool:
    """DB-API has no such call, so the result is False for an unknown driver."""
    if hasattr(driver, "is_in_transaction"):  # asyncpg
        return bool(driver.is_in_transaction())
    if hasattr(driver, "server_status"):  # PyMySQL
        return bool(driver.server_status & _MYSQL_IN_TRANSACTION)
    if hasattr(driver, "total_changes"):  # With autocommit=False, sqlite3 always has a transaction.
        return bool(getattr(driver, "in_transaction", False)) and getattr(driver, "autocommit", None) is not False
    return getattr(getattr(driver, "info", None), "transaction_status", None) == _LIBPQ_IN_TRANSACTION


def _begins_at_first_write(driver: Any) -> bool:
    """Report whether sqlite3 has autocommit off, but no transaction yet. A savepoint is not a write."""
    if getattr(driver, "in_transaction", True):
        return False
    has_autocommit = driver.isolation_level is None or getattr(driver, "autocommit", None) is True
    return not has_autocommit


def run_blocking(connection: Any, dialect: str, work: Work[T]) -> T:
    is_async = any(inspect.iscoroutinefunction(getattr(connection, name, None)) for name in ("commit", "close"))
    if is_async or not (hasattr(connection, "begin_nested") or hasattr(connection, "cursor")):
        raise unsupported(type_name(connection))
    return complete(Session(connection, dialect).run(work))


def complete(coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    except RuntimeError as error:
        if error.__cause__ and str(error) == "coroutine raised StopIteration":  # The caller's function raised it.
            raise error.__cause__ from None
        raise
    raise AssertionError("a blocking call was suspended")


def type_name(value: object) -> str:
    return f"{type(value).__module__.partition('.')[0]}.{type(value).__name__}"


def unsupported(driver: str) -> KvonceError:
    return invalid(
        f"this call does not support {driver}; the blocking calls take a DB-API connection, or SQLAlchemy's "
        "Session or Connection, and those that end in _async take psycopg's AsyncConnection, or SQLAlchemy's "
        "AsyncSession or AsyncConnection with psycopg or asyncpg"
    )


def describe(error: BaseException) -> str:
    """Return "[CODE] text", with PostgreSQL's SQLSTATE or MySQL's error number."""
    if type(error).__module__.startswith(("django.", "sqlalchemy.")) and error.__cause__:
        error = error.__cause__
    number = next((arg for arg in error.args if isinstance(arg, int)), None)
    return f"[{number or getattr(error, 'sqlstate', None) or getattr(error, 'pgcode', None)}] {error}"


def ended(cause: Exception | None = None) -> KvonceError:
    """Report that the function has committed, rolled back or closed its session."""
    text = (
        "the transaction ended before fn returned, so its earlier work may be undone too; "
        "fn must not commit, roll back, close its session, switch the schema or ignore a database error "
        "(for SQLAlchemy code that closes its session, pass a Connection, and let fn create its sessions with "
        'bind=connection and join_transaction_mode="create_savepoint")'
    )
    return HandlerError(f"{text}: {cause}" if cause else text, "HANDLER_FAILED", "unknown")


def _outside(remedy: str) -> KvonceError:
    return invalid(f"the connection is not in a transaction; {remedy}")
