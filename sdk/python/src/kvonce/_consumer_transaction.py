"""A transaction that a consumer begins and commits."""

import inspect
import re
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any

from ._errors import invalid
from ._sql_session import Session, _in_transaction, describe

_READ_ONLY = re.compile(r"\[(25006|1290|1792|1836)\]")


@asynccontextmanager
async def own_transaction(session: Session) -> AsyncIterator[None]:
    """Like `Session.transaction`, but begin one where the driver does not, and never join the caller's."""
    connection = session._connection
    if session._is_django:
        callers = [block for block in connection.atomic_blocks if not getattr(block, "_from_testcase", False)]
        if callers or not (connection.in_atomic_block or connection.get_autocommit()):
            raise invalid("a consumer must commit each message, so it cannot run inside a Django transaction")
    is_raw = not (session._is_django or session._is_sqlalchemy)
    async with session.transaction():
        if is_raw and not _in_transaction(connection) and (begin := _explicit_begin(connection, session._dialect)):
            await session.execute(begin)
        try:
            with _deferring_commits(connection):
                yield
        except Exception as error:
            if session._is_sqlalchemy and _READ_ONLY.match(describe(error)):  # The pool would keep a former primary.
                session._cursor.connection().invalidate()
            raise
        if is_raw and getattr(connection, "autocommit", None) is True:  # Some drivers then ignore commit().
            await session.execute("COMMIT")


@contextmanager
def _deferring_commits(connection: Any) -> Iterator[None]:
    """Existing code often ends with commit(), which would leave its message uncertain. Django rejects that itself."""
    owner = connection() if hasattr(connection, "session_factory") else connection
    can_defer = hasattr(owner, "__dict__") and not hasattr(owner, "in_atomic_block") and "commit" not in vars(owner)
    if not can_defer or inspect.iscoroutinefunction(owner.commit):
        yield
        return
    owner.commit = getattr(owner, "flush", lambda: None)
    try:
        yield
    finally:
        del owner.commit


def _explicit_begin(driver: Any, dialect: str) -> str | None:
    autocommit = driver.get_autocommit() if hasattr(driver, "get_autocommit") else getattr(driver, "autocommit", None)
    if dialect == "sqlite":  # With autocommit=False, sqlite3 always has a transaction.
        return None if autocommit is False else "BEGIN IMMEDIATE"
    return "BEGIN" if autocommit is True else None
