"""The consumer whose handler runs in a transaction with the SQL inbox."""

import inspect
import re
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from typing import Any, Unpack
from uuid import UUID

from .._consumer_message import BrokerMessage, Decision, causes, describe_error, header_value
from .._encoding import Data
from .._errors import AuthError, InvalidArgumentError, KvonceError, invalid, is_retry_later
from .._result import Codec
from .._sql.inbox import SqlInbox, _Record
from .._sql.session import Session, complete, describe
from .._sql.tables import misconfigured
from .base import Consumer, ConsumerOptions, KeyFunction, check_extractor, to_name
from .database import Context, Database
from .job import History, Job

# Connections, deadlocks, serialization failures, resources, shutdowns, lock timeouts and standbys.
_TRANSIENT = re.compile(r"\[(08...|40...|53...|57P0.|55P03|25006)\]")
# The database accepted the key before each of these errors, so it is no outage if they continue.
_MAX_TRANSIENT_ERRORS = 10
# On Citus, the key can be on another node than the handler's rows. These errors have no SQLSTATE of their own.
_NODE_DOWN = re.compile(
    r"remote node \S+:\d+ failed(?!.*(not open|closed|terminating))"
    r"|establish any connections to the node|connection marked as essential"
)
# The errors of SQLAlchemy's, psycopg's and psycopg2's pools when they have no free connection.
_POOL_ERRORS = {("sqlalchemy.exc", "TimeoutError"), ("psycopg_pool", "PoolTimeout"), ("psycopg2.pool", "PoolError")}
# A wrong database, user or password. A failed login has no SQLSTATE in psycopg.
_LOGIN_REJECTED = re.compile(r'\[(1044|1045|1049|1698)\]|(database|role) ".*" does not exist|authentication failed')
_ENDED = "the transaction ended before fn returned"
_MAX_COMMITS = 3
_FOREVER_MS = 1 << 62
_NO_RESULT = Codec(lambda: None, None, None)


class SqlConsumer(Consumer):
    """Commits each message's key together with the changes of `handler(connection, message)`.

    Args:
        connect: Opens a connection, such as `psycopg.connect`, SQLAlchemy's `sessionmaker` or
            `lambda: django.db.connection`. The consumer commits and closes it.
        key: Returns the message's business key. Any exception except `RetryLater` dead-letters the message.
        handler: It must leave the commit to the consumer. A coroutine function needs an asyncio connection.
        entity: Returns what the message changes, and its sequence.
        context: Returns a context manager to enter around each transaction, such as Flask's `app.app_context`.
    """

    def __init__(
        self,
        inbox: SqlInbox,
        connect: Callable[[], Any],
        *,
        key: KeyFunction,
        handler: Callable[[Any, BrokerMessage], object],
        entity: Callable[[BrokerMessage], tuple[Data | int | UUID, int]] | None = None,
        context: Context = nullcontext,
        **options: Unpack[ConsumerOptions],
    ) -> None:
        if not isinstance(inbox, SqlInbox) or not callable(connect) or hasattr(connect, "cursor"):
            raise invalid("pass a SqlInbox, and a function that opens a connection")
        is_async = any(inspect.iscoroutinefunction(each) for each in (handler, type(handler).__call__))
        super().__init__(inbox._consumer, key, handler, options, is_async)
        if entity is not None:
            check_extractor("entity", entity)
        inbox._knows_retention = True
        self._inbox = inbox
        self._sql = inbox._sql
        self._entity = entity
        self._commits = 0
        self._database = Database(self.name, connect, context, inbox._dialect, is_async)

    def _new_job(self, message: BrokerMessage) -> "_SqlJob":
        job = super()._new_job(message)
        entity, sequence = self._entity(message) if self._entity else (None, None)
        entity = None if entity is None else to_name("entity", entity)
        return _SqlJob(job, _Record(self._inbox._consumer, job.key, message.body, job.fingerprint, entity, sequence))

    async def _apply(self, job: Any) -> Decision:
        self._require_no_commits()  # A framework may catch the error, and continue with other messages.
        try:
            decision = await self._database.transact(partial(self._once, job))
            if decision.status == "applied" and self._is_async:
                await self._database.transact(partial(self._confirm_commit, job))
        except Exception as error:
            if not job.started and isinstance(error, InvalidArgumentError | AuthError):
                raise
            if not job.started or is_retry_later(error) or _excuses(job, error):
                return Decision("waiting", error)
            try:
                return await self._database.transact(partial(self._record_failure, job, error))
            except Exception as outage:
                return Decision("waiting", outage)
        self._watch_for_commits(job, decision)
        return decision

    async def _confirm_commit(self, job: "_SqlJob", _: object, session: Session) -> None:
        """If another task's statement fails just before the commit, PostgreSQL rolls back without an error."""
        if (await session.query(self._sql["count_done"], job.record.id))[0] == 0:
            raise RuntimeError("the transaction was rolled back; await every statement")

    def _watch_for_commits(self, job: Job, decision: Decision) -> None:
        """A handler that always commits would make the whole backlog uncertain."""
        if decision.status == "applied":
            self._commits = 0
        elif decision.code == "UNCERTAIN" and job.history and job.history.applied_before == self._applied:
            self._commits += 1  # A framework delays retries, so those of scattered messages can arrive in a row.
            self._require_no_commits()

    def _require_no_commits(self) -> None:
        if (count := self._commits) >= _MAX_COMMITS:
            raise misconfigured(f"the handler must not commit or roll back, but did so for {count} messages in a row")

    async def _once(self, job: "_SqlJob", connection: object, session: Session) -> Decision:
        try:
            await self._inbox._once(job.record, partial(self._run_handler, job, connection), _NO_RESULT, session)
        except KvonceError as error:
            if job.started or not (decision := await self._decided(job, session, error)):
                raise
            return decision
        if job.history:
            await session.execute(self._sql["delete_failures"], job.record.id)
        return Decision("applied" if job.started else "duplicate")

    async def _decided(self, job: "_SqlJob", session: Session, error: KvonceError) -> Decision | None:
        """The caller commits after a decision, because that waits for any synchronous replica."""
        if error.code == "UNCERTAIN":
            await self._pin_entity(session, job.record)
        if error.needs_dead_letter:
            return Decision("dead_letter", error)
        if error.action == "ack":
            return Decision("stale", error) if error.code == "STALE" else Decision("duplicate")
        return None

    async def _record_failure(self, job: "_SqlJob", error: Exception, _: object, session: Session) -> Decision:
        inbox, record, reason = self._inbox, job.record, header_value(describe_error(error))
        # A handler that raises after its rollback is an ordinary failure. Only Django prevents later commits.
        if job.returned and str(error).startswith(_ENDED) and not session._is_django:
            # The handler ended the transaction itself and may have committed, so the message's row
            # must stay pending.
            await inbox._claim_anew(session, record)
            return Decision("waiting", error)
        if not job.gave_up:
            values = record.id, inbox._consumer, record.key, inbox._retention_ms
            if inbox._dialect == "mysql":
                await session.execute(self._sql["lock_failures"], *values)
                failures, *_rest = await session.query(self._sql["lock_failures_read"], record.id)
            else:
                failures, *_rest = await session.query(self._sql["lock_failures"], *values)
            if not 0 < self._max_attempts <= failures + 1:
                await session.execute(self._sql["count_failure"], reason.encode(), record.id)
                return Decision("failed", error)
            reason = f"attempts exhausted (limit {self._max_attempts}): {reason}"
        await session.execute(self._sql["delete_failures"], record.id)
        if not await inbox._claim_anew(session, record):  # The next attempt finds what has happened.
            return Decision("waiting", error)
        await session.execute(self._sql["reject"], reason.encode(), record.id)
        await self._pin_entity(session, record)
        dead = KvonceError(f"the message was rejected: {reason}", "DEAD", "not_applied", action="dead_letter")
        dead.__cause__ = error
        return Decision("dead_letter", dead)

    async def _pin_entity(self, session: Session, record: _Record) -> None:
        """Retain the entity's sequence for as long as the message can be replayed."""
        if record.entity:
            values = self._inbox._consumer, record.entity, "", record.token, _FOREVER_MS
            await self._inbox._upsert(session, "advance", record.entity_id, *values)

    async def _readmit(self, job: Any) -> None:
        values = job.record.id, job.record.fingerprint
        await self._database.transact(lambda _, session: session.execute(self._sql["readmit"], *values))

    async def _can_replay(self, job: Any, age: float) -> bool:
        if age * 1000 < self._inbox._retention_ms:
            return True
        values = job.record.id, self._inbox._retention_ms // 2  # The row must not expire before the attempt.
        [rows] = await self._database.transact(lambda _, session: session.query(self._sql["count_retained"], *values))
        return bool(rows)

    async def _release(self, _: object) -> None:
        await self._database.close()

    def _check(self) -> None:
        try:
            complete(self._database.transact(lambda _, session: self._inbox._check(session)))
        except Exception as error:
            if isinstance(error, RuntimeError) or _LOGIN_REJECTED.search(describe(error)):
                raise misconfigured(f"cannot use the database: {describe_error(error)}") from error
            raise

    def _clean(self) -> None:
        complete(self._database.use(lambda _, session: self._inbox._cleanup(session)))


class _SqlJob(Job):
    def __init__(self, job: Job, record: _Record) -> None:
        super().__init__(job.message, job.key, job.fingerprint)
        self.record = record


def _excuses(job: Job, error: BaseException) -> bool:
    if _is_node_down(error):
        return True
    lacks_connection = _is_pool_full(error) and not job.gave_up
    if not (lacks_connection or _is_transient(error)):
        return False
    job.history = job.history or History()
    job.history.transient_errors += 1
    return job.history.transient_errors <= _MAX_TRANSIENT_ERRORS


def _is_node_down(error: BaseException | None) -> bool:
    for cause in causes(error):
        state = str(getattr(cause, "sqlstate", None) or getattr(cause, "pgcode", None))
        if state.startswith(("08", "XX")) and _NODE_DOWN.search(describe_error(cause)):  # Others can quote a message.
            return True
    return False


def _is_pool_full(error: BaseException) -> bool:
    return any((type(cause).__module__, type(cause).__name__) in _POOL_ERRORS for cause in causes(error))


def _is_transient(error: BaseException) -> bool:
    if isinstance(error, KvonceError):
        return error.code == "UNAVAILABLE"
    # Drivers report a lost connection without a code, and only PostgreSQL's have an SQLSTATE.
    named = any(kind.__name__ in ("OperationalError", "InterfaceError") for kind in type(error).__mro__)
    return named or getattr(error, "connection_invalidated", False) or bool(_TRANSIENT.match(describe(error)))
