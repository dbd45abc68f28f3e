"""A transaction that a consumer begins and commits."""

import inspect
import re
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from typing import Any

from .._errors import invalid
from .._sql.autocommit import without_autocommit
from .._sql.session import Session, describe

_READ_ONLY = re.compile(r"\[(25006|1290|1792|1836)\]")


@asynccontextmanager
async def own_transaction(session: Session, on_deferred_commit: Callable[[], None]) -> AsyncIterator[None]:
    """Like `Session.transaction`, but also where the driver would not begin one, and never join the caller's."""
    connection = session._connection
    if session._is_django:
        callers = [block for block in connection.atomic_blocks if not getattr(block, "_from_testcase", False)]
        if callers or not (connection.in_atomic_block or connection.get_autocommit()):
            raise invalid("a consumer must commit each message, so it cannot run inside a Django transaction")
    async with without_autocommit(session), session.transaction():
        if session._dialect == "sqlite" and getattr(connection, "in_transaction", None) is False:
            await session.execute("BEGIN IMMEDIATE")
        try:
            with _deferring_commits(connection, on_deferred_commit):
                yield
        except Exception as error:
            if session._is_sqlalchemy and _READ_ONLY.match(describe(error)):  # The pool would keep a former primary.
                session._cursor.connection().invalidate()
            raise


@contextmanager
def _deferring_commits(connection: Any, on_commit: Callable[[], None]) -> Iterator[None]:
    """Existing code often ends with commit(), which would leave its message uncertain. Django rejects that itself."""
    owner = _owner(connection)
    can_defer = hasattr(owner, "__dict__") and not hasattr(owner, "in_atomic_block") and "commit" not in vars(owner)
    if not can_defer or inspect.iscoroutinefunction(owner.commit):
        yield
        return
    owner.commit = partial(_flush, owner, on_commit)
    try:
        yield
    finally:
        del owner.commit


def _owner(connection: Any) -> Any:
    return connection() if hasattr(connection, "session_factory") else connection


def _flush(owner: Any, on_commit: Callable[[], None]) -> None:
    """Give a session what a commit would, except for the commit itself."""
    if hasattr(owner, "expire_all"):
        owner.flush()
        if owner.expire_on_commit:
            owner.expire_all()
    on_commit()
