"""What the SQL inbox and outbox need of SQLAlchemy, without importing it."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from typing import Any

from .commit_hooks import flush_unless_hooked, hooks_see_unflushed_objects, refusing_first_listeners
from .find_sessions import find_sessions, has_unflushed_objects, is_flushing, joined_transactions
from .postponed_flush import postpone_flush
from .rollback import without_rollback
from .write_guard import guarding_writes, unguarded


class SqlAlchemyCursor:
    """Runs statements through SQLAlchemy, so that it tracks the transaction and lost connections."""

    def __init__(self, owner: Any) -> None:
        self._owner = owner
        self._rows: list[Any] = []
        self.rowcount = -1
        self.is_guarded = True  # whether an enclosing call's function answers for the statements

    def connection(self) -> Any:
        """The result is not cached, because a session sends a pending SAVEPOINT only in this call."""
        if not hasattr(self._owner, "exec_driver_sql"):
            return self._owner.connection()
        if not self._owner.in_transaction():  # The first statement would do so, but after the check for SQLite.
            self._owner.begin()
        return self._owner

    def execute(self, statement: str, values: tuple[object, ...] | None = None) -> None:
        connection = self.connection()
        if values and connection.dialect.paramstyle == "numeric_dollar":  # asyncpg
            statement %= tuple(f"${n + 1}" for n in range(len(values)))
        with nullcontext() if self.is_guarded else unguarded():
            result = connection.exec_driver_sql(statement, values)
        self.rowcount, self._rows = result.rowcount, result.all() if result.returns_rows else []

    def fetchall(self) -> list[Any]:
        return self._rows

    def close(self) -> None:
        pass


@contextmanager
def nested_transaction(owner: Any, sessions: list[Any], hooked_sessions: list[Any], connection: Any) -> Iterator[None]:
    """A session must flush its buffered objects on both sides of the savepoint, or discard them.

    The hooked sessions get no savepoint of their own; see commit_hooks.py.
    """
    with ExitStack() as stack:
        for session in sessions:  # One that joined inside the savepoint would open another, and not release it.
            stack.enter_context(_joined(session, connection))
        for session in sessions:  # Their earlier objects must not be rolled back with the savepoint.
            flush_unless_hooked(session)
        # A failed flush ends a session's savepoint, but the connection stays usable.
        if owner is connection or hooked_sessions:
            stack.enter_context(connection.begin_nested())
        if owner is connection:
            stack.enter_context(_discarding_new_sessions_on_error(connection, sessions))
        other_sessions = [session for session in sessions if session not in hooked_sessions]
        for session in other_sessions:
            stack.enter_context(_savepoint(session))
            session.connection(bind_arguments={"bind": connection})  # sends the SAVEPOINT
        stack.enter_context(guarding_writes(owner, connection, sessions))
        stack.enter_context(refusing_first_listeners(other_sessions))
        yield
        if owner is not connection and hooks_see_unflushed_objects(sessions[0]):
            # The caller's commit flushes the session after its hooks, and so does the release of its own savepoint.
            transaction = connection.get_transaction() if hooked_sessions else connection.get_nested_transaction()
            postpone_flush(sessions[0], transaction)
            return
        for session in sessions:  # An error must reach every session before any releases its savepoint.
            with without_rollback([connection, *sessions]):  # The flush runs the application's listeners.
                flush_unless_hooked(session)


@contextmanager
def _discarding_new_sessions_on_error(connection: Any, earlier_sessions: list[Any]) -> Iterator[None]:
    """The next call would flush the objects of a session that a failed block has left open."""
    try:
        yield
    except BaseException:
        for session in find_sessions(connection):
            if session not in earlier_sessions:
                session.expunge_all()
        raise


@contextmanager
def _savepoint(session: Any) -> Iterator[None]:
    with session.begin_nested() as savepoint:
        try:
            yield
        except BaseException:
            # After a failed flush, SQLAlchemy would only close the savepoint. The caller's commit
            # would then write the objects that the block has changed since, without their key.
            has_failed_flush = session.get_nested_transaction() is savepoint and not savepoint.is_active
            if has_failed_flush and has_unflushed_objects(session):
                savepoint.rollback()
            raise


def flush(owner: Any) -> None:
    for session in find_sessions(owner):
        if not is_flushing(session):  # The caller may be a listener such as after_insert.
            session.flush()


@contextmanager
def restoring_database(connection: Any) -> Iterator[None]:
    """Undo a failed block's USE on MySQL, while its session still has the connection."""
    name = connection.exec_driver_sql("SELECT DATABASE()").scalar()
    try:
        yield
    except Exception:
        with suppress(Exception):  # The block's own error is the useful one.
            if name and connection.exec_driver_sql("SELECT DATABASE()").scalar() != name:
                connection.exec_driver_sql(f"USE {connection.dialect.identifier_preparer.quote_identifier(name)}")
        raise


def has_begun(owner: Any) -> bool:
    return bool((owner() if callable(owner) else owner).in_transaction())


def has_work(owner: Any) -> bool:
    """Report whether a rollback might undo something. Call it before the owner's connection is requested."""
    if hasattr(owner, "exec_driver_sql"):
        return True
    [session] = find_sessions(owner)
    if hasattr(session.bind, "exec_driver_sql"):  # Other code may have used that connection.
        return True
    return bool(joined_transactions(session)) or has_unflushed_objects(session)


@contextmanager
def _joined(session: Any, connection: Any) -> Iterator[None]:
    """Make a session take part in the connection's transaction.

    An idle session becomes idle again. Otherwise it would outlast that transaction, and its next
    commit() would commit nothing, or its close() would roll back to its savepoint.
    """
    was_idle = not session.in_transaction()
    earlier_savepoint = connection.get_nested_transaction()
    session.connection(bind_arguments={"bind": connection})
    transaction = session.get_transaction()
    _, joined, controls_connection, _ = transaction._connections[connection]
    try:
        yield
    finally:
        if was_idle and transaction.is_active:
            has_own_savepoint = joined is not earlier_savepoint and joined is connection.get_nested_transaction()
            if not controls_connection:
                transaction.close()
            elif has_own_savepoint and not connection.invalidated:
                transaction.commit()  # only releases that savepoint
