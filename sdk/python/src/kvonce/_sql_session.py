"""The differences between DB-API drivers, Django and SQLAlchemy, as far as the SQL inbox meets them."""

import importlib
import inspect
import re
import time
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import Any, Protocol, Self

from ._errors import HandlerError, KvonceError, OutcomeUnknownError, UnavailableError, invalid
from ._sql_alchemy import SqlAlchemyCursor, nested_transaction
from ._sql_watcher import calls

# After a deadlock, a serialization failure or the loss of its savepoint, a call's changes can no longer be committed.
_ENDED = re.compile(r"\[(40001|40P01|1213|25P01|3B001|1305)\]|\[None\] no such savepoint")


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
        is_async = inspect.iscoroutinefunction(getattr(connection, "commit", None))
        if is_async or not (self._is_sqlalchemy or hasattr(connection, "cursor")):
            accepted = "a blocking DB-API connection, or SQLAlchemy's Session or Connection"
            raise invalid(f"connection must be {accepted}, not {type(connection).__name__}")
        self._connection = connection
        self._dialect = dialect
        self._is_django = hasattr(connection, "in_atomic_block")
        self._placeholder = "?" if dialect == "sqlite" and not self._is_django else "%s"
        self._cursor = SqlAlchemyCursor(connection) if self._is_sqlalchemy else connection.cursor()

    def __enter__(self) -> Self:
        calls[self] = time.monotonic()
        return self

    def __exit__(self, *_: object) -> None:
        calls.pop(self, None)
        with suppress(Exception):  # A lost connection must not hide the error that reported it.
            self._cursor.close()

    def execute(self, statement: str, *values: object) -> int:
        if values:
            self._cursor.execute(statement.replace("?", self._placeholder), values)
        else:
            self._cursor.execute(statement)
        return int(self._cursor.rowcount)

    def query(self, statement: str, *values: object) -> list[Any]:
        """Return the columns of the statement's only row."""
        self.execute(statement, *values)
        rows = self._cursor.fetchall()
        if not rows:
            raise UnavailableError("the row disappeared while it was locked; try again", "UNAVAILABLE", "not_applied")
        return list(rows[0].values() if isinstance(rows[0], Mapping) else rows[0])

    def transaction(self) -> AbstractContextManager[None]:
        return self._atomic() if self._is_django else self._transaction()

    def use_read_committed(self) -> None:
        """Set the level of MySQL's next transaction, which is possible only between transactions."""
        if not self._is_django:
            self._connection.commit()
        elif self._connection.in_atomic_block or not self._connection.get_autocommit():
            return  # Django's default is that level.
        self.execute("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")

    def savepoint(self, name: str) -> AbstractContextManager[None]:
        """Undo the block's changes if it raises. Reject a connection that is outside a transaction."""
        if self._is_sqlalchemy:
            return self._nested(name)
        if not self._is_django:
            return self._savepoint(name)
        if not self._connection.in_atomic_block:
            raise _outside("set ATOMIC_REQUESTS or use transaction.atomic()")
        return self._atomic()

    def _atomic(self) -> AbstractContextManager[None]:
        """Django must know of a rollback, to discard on_commit callbacks and to accept further queries."""
        transaction = importlib.import_module("django.db.transaction")
        if transaction.get_connection(self._connection.alias).connection is not self._connection.connection:
            raise invalid("a Django connection must be this thread's entry in django.db.connections")
        block: AbstractContextManager[None] = transaction.atomic(using=self._connection.alias)
        return block

    @contextmanager
    def _nested(self, name: str) -> Iterator[None]:
        self._open_savepoint(name)  # SQLAlchemy does not check that the database is in a transaction.
        self.execute(f"RELEASE SAVEPOINT {name}")
        connection = self._cursor.connection()
        transaction = connection.get_transaction()
        try:
            with nested_transaction(self._connection, connection):
                yield
        except Exception as error:
            if not transaction.is_active and not connection.invalidated:
                raise ended(error) from error
            raise

    @contextmanager
    def _transaction(self) -> Iterator[None]:
        try:
            yield
        except BaseException:
            with suppress(Exception):  # The first error explains more.
                self._connection.rollback()
            raise
        self._connection.commit()

    @contextmanager
    def _savepoint(self, name: str) -> Iterator[None]:
        self._open_savepoint(name)
        try:
            yield
            self.execute(f"RELEASE SAVEPOINT {name}")
        except BaseException as error:
            try:
                self.execute(f"ROLLBACK TO SAVEPOINT {name}")
                self.execute(f"RELEASE SAVEPOINT {name}")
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

    def _open_savepoint(self, name: str) -> None:
        driver = self._cursor.connection().connection if self._is_sqlalchemy else self._connection
        if self._dialect == "sqlite" and getattr(driver, "in_transaction", True) is False:
            raise _outside("execute BEGIN IMMEDIATE first")  # There, a savepoint would start a transaction.
        try:
            self.execute(f"SAVEPOINT {name}")
            if self._dialect == "mysql":  # There, a savepoint outside a transaction is ignored.
                self.execute(f"ROLLBACK TO SAVEPOINT {name}")
        except Exception as error:
            if describe(error).startswith(("[25P01]", "[1305]")):
                raise _outside("begin one, or turn autocommit off") from error
            raise


def describe(error: BaseException) -> str:
    """Return "[CODE] text", with PostgreSQL's SQLSTATE or MySQL's error number."""
    if type(error).__module__.startswith(("django.", "sqlalchemy.")) and error.__cause__:
        error = error.__cause__
    number = next((arg for arg in error.args if isinstance(arg, int)), None)
    return f"[{number or getattr(error, 'sqlstate', None) or getattr(error, 'pgcode', None)}] {error}"


def ended(cause: Exception | None = None) -> KvonceError:
    """Report that the function has committed or rolled back."""
    text = (
        "the transaction ended before fn returned, so its earlier work may be undone too; "
        "fn must not commit, roll back or ignore a database error"
    )
    return HandlerError(f"{text}: {cause}" if cause else text, "HANDLER_FAILED", "unknown")


def _outside(remedy: str) -> KvonceError:
    return invalid(f"the connection is not in a transaction; {remedy}")
