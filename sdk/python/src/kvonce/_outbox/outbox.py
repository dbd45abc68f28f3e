"""The SQL outbox, which publishes an event if, and only if, the caller's transaction commits."""

import inspect
import json
import logging
import threading
from collections.abc import Callable, Coroutine, Mapping
from typing import Any

from .._encoding import Data, Duration, to_bytes, to_integer, to_seconds
from .._errors import invalid
from .._outbox_event import OutboxEvent, OutboxStatus, check_event, check_text, without_invalid_trace_headers
from .._sql.async_session import AsyncSqlConnection, run_async, to_async_connection
from .._sql.callers_work import require_no_work
from .._sql.commit import refuse_commit
from .._sql.session import Session, SqlAlchemyConnection, SqlConnection, Work, run_blocking
from .._sql.tables import SqlDialect, SqlTables
from .database import Database
from .listeners import defer_insert, is_before_django_write
from .relay import MAX_DESTINATION_BYTES, Relay
from .rows import Rows
from .schemas import OtherSchemas
from .sender import Sender
from .text import STATEMENTS

_log = logging.getLogger("kvonce")

_BEFORE_WRITE = (
    "outbox %r: an event with an order key was added in Django's pre_save or pre_delete signal; unless its row is "
    "already locked, concurrent requests can store their events in the wrong order. Use post_save or post_delete"
)


class SqlOutbox(SqlTables):
    """A named queue of events in tables of your own database. It needs no cluster.

    It holds no connection, so threads and tasks can share it. Errors of the driver are raised unchanged.

    Args:
        dialect: "postgres" or "postgresql", "mysql" or "mariadb", or "sqlite".
        name: The service and the destination, such as "orders-to-kafka". A relay publishes every event
            that was added under its name.
        table_prefix: The start of the table names. Outboxes can share tables, but not with an inbox.
        schema: The PostgreSQL schema or MySQL database of the tables, so that one relay serves all tenants.
            By default each connection chooses.
        max_event_bytes: The limit for the sum of an event's fields, up to 1 MiB.
    """

    _STATEMENTS = STATEMENTS
    _DEFAULT_PREFIX = "kvonce_outbox"

    def __init__(
        self,
        dialect: SqlDialect | str,
        name: str,
        *,
        table_prefix: str = "kvonce_outbox",
        schema: str | None = None,
        max_event_bytes: int = 256_000,
    ) -> None:
        super().__init__(dialect, table_prefix, schema)
        check_text("the outbox's name", name)
        self._name = name
        self._rows = Rows(self._sql, self._dialect, name)
        self._max_event_bytes = to_integer("max_event_bytes", max_event_bytes, 1, 1 << 20)

    def add(
        self,
        connection: SqlConnection | SqlAlchemyConnection,
        *,
        key: str,
        topic: str,
        body: Data = b"",
        order_key: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> None:
        """Store an event in the connection's open transaction. Roll back after any error.

        Args:
            key: Lets the receiver recognize a duplicate. Derive it from the operation: "order-9527/paid".
            topic: Tells the publisher where the event goes.
            order_key: Events that share it are published in order. Lock the row that it stands for first.
        """
        event = OutboxEvent(key, topic, to_bytes("body", body), order_key, headers or {})
        run_blocking(connection, self._dialect, self._prepare(event))

    def add_async(
        self,
        connection: AsyncSqlConnection,
        *,
        key: str,
        topic: str,
        body: Data = b"",
        order_key: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Coroutine[Any, Any, None]:
        """Like `add`, for asyncio. A commit raises an error until the result has been awaited."""
        work = self._prepare(OutboxEvent(key, topic, to_bytes("body", body), order_key, headers or {}))
        connection = to_async_connection(connection)
        allow_commit = refuse_commit(connection, f"add_async was not awaited for the event {key!r}")
        transaction = _alchemy_transaction(connection)

        async def add() -> None:
            try:
                if transaction not in (None, _alchemy_transaction(connection)):
                    raise invalid(f"the transaction ended before add_async was awaited for the event {key!r}")
                await run_async(connection, self._dialect, work)
            finally:
                allow_commit()

        return add()

    def status(self, connection: SqlConnection | SqlAlchemyConnection) -> OutboxStatus:
        """Describe the unpublished events, and commit. It also works if no relay is running."""
        return run_blocking(connection, self._dialect, self._status)

    async def status_async(self, connection: AsyncSqlConnection) -> OutboxStatus:
        """Like `status`, for asyncio."""
        return await run_async(connection, self._dialect, self._status)

    def relay(
        self,
        connect: Callable[[], SqlConnection | SqlAlchemyConnection],
        publish: Callable[[OutboxEvent], object],
        stop: threading.Event | None = None,
        *,
        concurrency: int = 32,
        poll_interval: Duration = 0.05,
        publish_timeout: Duration = 20,
        destination: str | None = None,
    ) -> None:
        """Publish events until `stop` is set. Any number of processes can run a relay, and one is active.

        It waits while the database is unavailable, and raises an error if a table or permission is missing.

        Args:
            connect: Opens a blocking connection, which the relay switches to autocommit and later closes.
            publish: Returns only after the destination has confirmed the event, and raises otherwise.
                Up to `concurrency` threads call it. They cannot be interrupted, so it needs its own timeout.
                It can raise `GiveUp` to park the event; see `OutboxAttempt`.
                Returning an awaitable, a future, a generator, `False` or a response whose
                `status_code` is 300 or higher counts as a failure.
            publish_timeout: When an attempt counts as failed and is repeated, even if it is still running.
            destination: Where `publish` sends events, in up to 200 bytes. A relay warns if the active one has
                declared another destination. The text is stored and logged, so leave out passwords.
        """
        for name, function in (("connect", connect), ("publish", publish)):
            if not callable(function) or inspect.iscoroutinefunction(function) or hasattr(function, "in_transaction"):
                raise invalid(f"{name} must be a blocking function")
        if stop is not None and not hasattr(stop, "is_set"):
            raise invalid(f"stop must be a threading.Event, not {type(stop).__name__}")
        interval = to_seconds("poll_interval", poll_interval)
        if not 0.001 <= interval <= 1:
            raise invalid(f"poll_interval must be from 0.001 to 1 seconds, not {interval}")
        timeout = to_seconds("publish_timeout", publish_timeout)
        if timeout < 0.001:
            raise invalid(f"publish_timeout must be at least 0.001 seconds, not {timeout}")
        if destination not in (None, ""):
            check_text("destination", destination, MAX_DESTINATION_BYTES)
        stop = stop or threading.Event()
        sender = Sender(publish, to_integer("concurrency", concurrency, 1, 1000), timeout, stop)
        database = Database(self._name, connect, self._dialect, self._check, stop)
        others = OtherSchemas(self._sql, self._dialect, self._name)
        Relay(self._name, destination or "", self._rows, database, sender, others, interval, stop).run()

    def _prepare(self, event: OutboxEvent) -> Work[None]:
        event = without_invalid_trace_headers(event)
        check_event(event, self._max_event_bytes)
        columns = self._name, event.key, event.topic, event.order_key or None, json.dumps(dict(event.headers))
        values = (*map(self._rows.encode, columns), event.body)

        async def insert(session: Session) -> None:
            await session.require_transaction()
            session.flush()  # IDs follow commit order only if the caller's row lock precedes the insert.
            if not (event.order_key and self._waits_for_row(session, values)):
                await session.execute(self._sql["add"], *values)
            await self._check_durability(session)  # After a read, SQLite would not wait for the write lock.

        return insert

    def _waits_for_row(self, session: Session, values: tuple[object, ...]) -> bool:
        """Defer the insert if an ORM is about to write the event's row, or warn where that is impossible."""
        if self._dialect == "sqlite":  # The insert itself locks the whole database.
            return False
        if (owner := session.sqlalchemy_owner()) is not None:
            return defer_insert(owner, session.with_placeholders(self._sql["add"]), values)
        if "add" not in self._warned_calls and is_before_django_write():
            self._warned_calls.add("add")
            _log.warning(_BEFORE_WRITE, self._name)
        return False

    async def _status(self, session: Session) -> OutboxStatus:
        await require_no_work(session, self._dialect, "status")
        async with session.transaction():
            return await self._rows.status(session)

    async def _check_tables(self, session: Session) -> None:
        for table in ("events", "relays"):
            await self._check_table(session, f"{self._prefix}_{table}")


def _alchemy_transaction(connection: object) -> object:
    owner = getattr(connection, "sync_session", None) or getattr(connection, "sync_connection", None)
    return owner and owner.get_transaction()
