"""What the SQL inbox needs of SQLAlchemy, without importing it."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from ._errors import invalid

_NO_ROLLBACK = "fn must not call rollback(), which would also undo the transaction's earlier work; raise an exception"


class SqlAlchemyCursor:
    """Runs statements through SQLAlchemy, so that it tracks the transaction and lost connections."""

    def __init__(self, owner: Any) -> None:
        self._owner = owner
        self._rows: list[Any] = []
        self.rowcount = -1

    def connection(self) -> Any:
        """The result is not cached, because a session sends a pending SAVEPOINT only in this call."""
        if not hasattr(self._owner, "exec_driver_sql"):
            return self._owner.connection()
        if not self._owner.in_transaction():  # The first statement would do so, but after the check for SQLite.
            self._owner.begin()
        return self._owner

    def execute(self, statement: str, values: tuple[object, ...] | None = None) -> None:
        result = self.connection().exec_driver_sql(statement, values)
        self.rowcount, self._rows = result.rowcount, result.all() if result.returns_rows else []

    def fetchall(self) -> list[Any]:
        return self._rows

    def close(self) -> None:
        pass


@contextmanager
def nested_transaction(owner: Any, connection: Any) -> Iterator[None]:
    """A session must flush its buffered objects on both sides of the savepoint, or discard them."""
    session = _find_session(owner)
    with (session or connection).begin_nested(), _without_rollback(connection), _without_rollback(session):
        if session:
            session.connection(bind_arguments={"bind": connection})  # sends the SAVEPOINT
        yield


def _find_session(owner: Any) -> Any:
    """Return the Session that is the owner, or whose transaction uses it. Otherwise return None."""
    if not hasattr(owner, "exec_driver_sql"):
        return owner() if callable(owner) else owner  # A scoped_session is a factory.
    # SQLAlchemy has no public way from a Connection to its Session. valuerefs() is safe among threads.
    sessions = getattr(sys.modules.get("sqlalchemy.orm.session"), "_sessions", None)
    for reference in sessions.valuerefs() if sessions else ():
        session = reference()
        if session is not None and owner in getattr(session.get_transaction(), "_connections", ()):
            return session
    return None


@contextmanager
def _without_rollback(owner: Any) -> Iterator[None]:
    """Refuse rollback(), after which a commit would succeed without the transaction's earlier messages."""
    if owner is None:
        yield
        return
    refused = False

    def refuse() -> None:
        nonlocal refused
        refused = True
        raise invalid(_NO_ROLLBACK)

    outer = vars(owner).get("rollback")  # Calls can nest.
    owner.rollback = refuse
    try:
        yield
    finally:
        del owner.rollback
        if outer:
            owner.rollback = outer
    if refused:  # The function caught the refusal, but expects its changes to be undone.
        raise invalid(_NO_ROLLBACK)
