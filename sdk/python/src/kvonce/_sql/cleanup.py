"""Deletes the SQL inbox's expired rows."""

import time
from collections.abc import Callable
from contextlib import nullcontext

from .autocommit import without_autocommit
from .retention import Extension
from .session import Session

_BATCH = 500  # the limit in the statements "find_expired" and "cleanup"


async def clean_table(
    session: Session, dialect: str, sql: Callable[[str], str], extensions: list[Extension], *, citus: bool
) -> int:
    """Delete one table's expired rows in batches, and return their number."""
    deleted, first = 0, -(1 << 62)
    while True:
        start = time.monotonic()
        async with session.transaction():  # After a read, SQLite would not wait for the write lock.
            found, last = await session.query(sql("find_expired"), first)
        if not found:
            return deleted
        if dialect == "mysql":  # The default level would lock the gaps into which `once` inserts.
            await session.use_read_committed()
        async with without_autocommit(session) if citus else nullcontext(), session.transaction():
            if citus:
                await session.execute(sql("limit_lock_waits"))
            for extension in extensions:
                await extension.apply(session, sql("extend_expired"), first, last)
            rows = await session.execute(sql("cleanup_citus" if citus else "cleanup"), first, last)
        deleted += rows
        if found < _BATCH:
            return deleted
        first = last if rows else last + 1  # Pass the rows that were extended, or are locked.
        await session.sleep(time.monotonic() - start)  # A backlog must not starve other transactions.
