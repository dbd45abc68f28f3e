"""A transaction that a consumer begins and commits."""

import re
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

from .._errors import invalid
from .._sql.autocommit import without_autocommit
from .._sql.deferred_commit import deferring_commits
from .._sql.session import Session, describe

# The codes of PostgreSQL and MySQL for a write to a server that is no longer the primary.
_READ_ONLY = re.compile(r"\[(25006|1290|1792|1836)\]")


@asynccontextmanager
async def own_transaction(session: Session, on_deferred_commit: Callable[[], None]) -> AsyncIterator[None]:
    """Like `Session.transaction`, but also where the driver would not begin one, and never join the caller's.

    If the handler's code calls commit(), that only flushes and calls `on_deferred_commit`. The real commit must wait
    until the message's key is recorded in the same transaction.
    """
    connection = session._connection
    if session._is_django:
        # Django's TestCase wraps each test in a block that it marks, and that must not count as the caller's.
        callers = [block for block in connection.atomic_blocks if not getattr(block, "_from_testcase", False)]
        if callers or not (connection.in_atomic_block or connection.get_autocommit()):
            raise invalid("a consumer must commit each message, so it cannot run inside a Django transaction")
    async with without_autocommit(session), session.transaction():
        if session._dialect == "sqlite" and getattr(connection, "in_transaction", None) is False:
            await session.execute("BEGIN IMMEDIATE")
        try:
            with deferring_commits([_owner(connection)], lambda _: on_deferred_commit()):
                yield
        except Exception as error:
            if session._is_sqlalchemy and _READ_ONLY.match(describe(error)):  # The pool would keep a former primary.
                session._cursor.connection().invalidate()
            raise


def _owner(connection: Any) -> Any:
    """Return the object that commits. SQLAlchemy's scoped_session is a proxy, and calling it returns the session."""
    return connection() if hasattr(connection, "session_factory") else connection
