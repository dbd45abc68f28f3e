"""The SQL inbox, which commits a message's key in the caller's own transaction."""

import hashlib
import inspect
import logging
import secrets
from collections.abc import AsyncIterable, Callable, Iterable
from contextlib import suppress
from datetime import timedelta
from functools import partial
from typing import Any, TypeVar

from .._encoding import Data, Duration, to_bytes, to_integer, to_milliseconds
from .._errors import (
    ConflictError,
    Declined,
    HandlerError,
    KvonceError,
    ResultUnavailableError,
    UncertainError,
    checking_key,
    invalid,
)
from .._fingerprint import RawFingerprint
from .._inbox.handler import check_finished, check_function
from .._key_check import require_identifying
from .._nesting import Nesting, handler_error, mark_handled
from .._result import Codec, Serializer
from .._sql_import import ImportReport
from .async_session import AsyncSqlConnection, run_async
from .callers_work import require_no_work
from .cleanup import clean_table
from .key_import import KeyImport, Keys, enclosed, iterate, require_no_stream
from .retention import RetentionRaise, extensions_for
from .session import Session, SqlAlchemyConnection, SqlConnection, ended, run_blocking
from .tables import SqlDialect, SqlTables, misconfigured
from .text import STATEMENTS
from .write_guard import listen_to_sqlalchemy

C = TypeVar("C", bound=SqlConnection | SqlAlchemyConnection)
A = TypeVar("A", bound=AsyncSqlConnection)

_TABLES = ("messages", "entities", "failures")
_DEFAULT_RETENTION = timedelta(days=14)
_MAX_RESULT_BYTES = 1 << 20
_WHAT_TO_RETURN = (
    "return JSON data, such as a dict or None, and build any HTTP response from it after the commit; "
    "to report a failure, raise an exception"
)
_LOCAL_TO_COORDINATOR = (
    "Citus can commit a change to a distributed table without the key, and so repeat it, "
    "because the inbox's tables are local; distribute them (docs/sql/growth.md)"
)


class SqlInbox(SqlTables):
    """One consumer's message keys, in tables of your own database. It needs no cluster.

    It holds no connection, so threads can share it. Errors of the driver are raised unchanged.

    Args:
        dialect: "postgres" or "postgresql", "mysql" or "mariadb", or "sqlite".
        consumer: The name that all processes which handle the same messages share.
        table_prefix: The start of the table names. Consumers can share tables.
        schema: The PostgreSQL schema or MySQL database of the tables. By default each connection chooses,
            so tenants have separate keys. Calls fail while the consumer's keys exist only in another schema.
        retention: How long a key is retained. An entity's sequence is retained twice as long.
    """

    _STATEMENTS = STATEMENTS
    _DEFAULT_PREFIX = "kvonce_inbox"
    # An inbox that was given no retention and handles no messages may be only a cleanup job.
    _knows_retention = False

    def __init__(
        self,
        dialect: SqlDialect | str,
        consumer: Data,
        *,
        table_prefix: str = "kvonce_inbox",
        schema: str | None = None,
        retention: Duration = _DEFAULT_RETENTION,
    ) -> None:
        super().__init__(dialect, table_prefix, schema)
        self._consumer = _to_name("consumer", consumer, 1024)
        self._retention_ms = to_milliseconds("retention", retention)
        self._knows_retention = retention is not _DEFAULT_RETENTION
        listen_to_sqlalchemy()

    def once(
        self,
        connection: C,
        key: Data,
        fn: Callable[[C], object],
        *,
        body: Data | None = None,
        fingerprint: Data | None = None,
        entity: Data | None = None,
        sequence: int | None = None,
        result_type: object = None,
        serializer: Serializer | None = None,
    ) -> Any:
        """Run `fn(connection)` in the connection's open transaction, unless the key is recorded.

        The key and the function's changes share a savepoint, so an exception rolls back both. The
        call never retries. Acknowledge or dead-letter the message only after your commit succeeds,
        even if `fn` did not run: that commit waits for any synchronous replica.

        If `fn` calls `commit()` on the SQLAlchemy object that you passed, that only flushes. The call
        repeats it after recording the key, except in a `with` block of `begin()` or `begin_nested()`.
        Do not rely on that: always commit the object that you passed, or let its `begin()` block do so.

        Args:
            body: The content. A different message with the same key raises ConflictError.
            fingerprint: Data to compare instead of the body. It is hashed, unless it is a RawFingerprint.
            entity: What the message changes. It requires `sequence`.
            sequence: The message is STALE unless this exceeds the entity's last applied sequence.
            result_type: The type of the result, in place of the function's return annotation.
            serializer: Stores the result in a format of your choice, in place of JSON.

        Returns:
            The function's result as it was stored, for the first call and for duplicates.
        """
        check_function(fn, allow_async=True)
        if inspect.iscoroutinefunction(fn):
            raise invalid("fn is a coroutine function; use once_async with an asyncio connection")
        record = _Record(self._consumer, key, body, fingerprint, entity, sequence)
        work = partial(self._once, record, partial(fn, connection), Codec(fn, result_type, serializer))
        return run_blocking(connection, self._dialect, work)

    async def once_async(
        self,
        connection: A,
        key: Data,
        fn: Callable[[A], object],
        *,
        body: Data | None = None,
        fingerprint: Data | None = None,
        entity: Data | None = None,
        sequence: int | None = None,
        result_type: object = None,
        serializer: Serializer | None = None,
    ) -> Any:
        """Like `once`, for asyncio. It awaits `fn(connection)`. If the call is cancelled, roll back."""
        check_function(fn, allow_async=True)
        record = _Record(self._consumer, key, body, fingerprint, entity, sequence)
        work = partial(self._once, record, partial(fn, connection), Codec(fn, result_type, serializer))
        return await run_async(connection, self._dialect, work)

    def import_keys(
        self,
        connection: SqlConnection | SqlAlchemyConnection,
        keys: Iterable[Data],
        *,
        result: object = None,
        serializer: Serializer | None = None,
    ) -> ImportReport:
        """Record keys as done, so that a message with one of them is a duplicate whatever its body.

        It commits each batch and only extends the retention of finished keys, so repeat it after an error.

        Args:
            keys: The keys, exactly as `once` gets them. If they come from a query, run it on another connection,
                except on SQLite. A string that looks like a misread line is rejected, and bytes are not checked.
            result: What a duplicate of each imported key returns.
            serializer: Stores `result` in a format of your choice, in place of JSON.
        """
        work = partial(self._import, iterate(keys, allow_async=False), _imported_result(result, serializer))
        return run_blocking(connection, self._dialect, work)

    async def import_keys_async(
        self,
        connection: AsyncSqlConnection,
        keys: Iterable[Data] | AsyncIterable[Data],
        *,
        result: object = None,
        serializer: Serializer | None = None,
    ) -> ImportReport:
        """Like `import_keys`, for asyncio."""
        work = partial(self._import, iterate(keys, allow_async=True), _imported_result(result, serializer))
        return await run_async(connection, self._dialect, work)

    def cleanup(self, connection: SqlConnection | SqlAlchemyConnection) -> int:
        """Delete the expired rows of all consumers, commit each batch, and return their number."""
        return run_blocking(connection, self._dialect, self._cleanup)

    async def cleanup_async(self, connection: AsyncSqlConnection) -> int:
        """Like `cleanup`, for asyncio."""
        return await run_async(connection, self._dialect, self._cleanup)

    async def _once(self, record: "_Record", call: Callable[[], object], codec: Codec, session: Session) -> Any:
        self._knows_retention = True
        try:
            # Calls can nest, and MySQL would replace a savepoint of the same name.
            async with session.savepoint("kvonce_" + record.token[:8].hex(), self._warn):
                if not self._checked:
                    await self._check(session)
                await self._claim(session, record)
                if await self._advance(session, record):
                    result = await _run(session, call, codec)
                    await self._finish(session, record, "done", result)
                    return _read_back(result, codec)
                await self._finish(session, record, "stale", None)
            stored = None
        except _DuplicateError as duplicate:
            stored = duplicate.result
            await self._confirm(session, record)
        except _RejectedError as rejected:
            await self._confirm_rejection(session, record)
            raise rejected.error from None
        except Exception:
            await _restore_database(session, record.database)
            raise
        if stored is None:  # This is raised outside the savepoint, so that the caller can commit the record.
            raise _stale()
        return codec.decode(stored, replayed=True) if stored else None  # A Go handler may return no result.

    def _warn(self, text: str) -> None:
        if text not in self._warned_calls:
            self._warned_calls.add(text)
            logging.getLogger("kvonce").warning(text, self._consumer.decode(errors="replace"))

    async def _claim_anew(self, session: Session, record: "_Record") -> bool:
        """Make a failed message's row pending, unless it has been decided. Report whether it did."""
        record.token = secrets.token_bytes(16)  # The handler may have committed a row with the old one.
        try:
            await self._claim(session, record)
        except (_DuplicateError, _RejectedError):
            return False
        return True

    async def _import(self, keys: Keys, result: bytes, session: Session) -> ImportReport:
        await require_no_stream(session, keys)
        if session.is_in_block():
            raise enclosed()
        await require_no_work(session, self._dialect, "import_keys")
        job = KeyImport(session, self._dialect, self._sql, self._identify, result, self._retention_ms)
        async with job.explain_errors():
            async with session.transaction():
                await self._check(session)
            if session.is_enclosed():
                raise enclosed()
            return await job.run(keys)

    def _identify(self, key: object) -> tuple[bytes, bytes, bytes]:
        name = _to_name("key", key, 4096)
        return _row_id(self._consumer, name), self._consumer, name

    async def _cleanup(self, session: Session) -> int:
        await require_no_work(session, self._dialect, "cleanup")
        async with session.transaction():
            if not self._checked:
                await self._check(session)
            citus = await self._ask_citus(session, "is_distributed")
        raises = await self._update_raises(session)
        deleted = 0
        for table in _TABLES:
            sql = partial(self._for_table, table=table)
            deleted += await clean_table(session, self._dialect, sql, extensions_for(table, raises), citus=citus)
        return deleted

    async def _update_raises(self, session: Session) -> list[RetentionRaise]:
        """Record this consumer's retention, and return the raises of all consumers."""
        if self._dialect == "mysql":  # The default level would lock the gap of a missing row.
            await session.use_read_committed()
        async with session.transaction():
            if self._knows_retention:
                await self._record_retention(session)
            rows = await session.rows(self._sql["find_raises"])
        return [RetentionRaise(bytes(consumer), *times) for consumer, *times in rows]

    async def _record_retention(self, session: Session) -> None:
        row_id = _row_id(self._consumer, b"")
        retention = str(self._retention_ms)
        await session.execute(self._sql["add_retention"].replace("{retention}", retention), row_id, self._consumer)
        await session.execute(self._sql["set_retention"].replace("{retention}", retention), row_id)

    async def _claim(self, session: Session, record: "_Record") -> None:
        """Make the message's row pending with this call's token, after any concurrent copy has ended."""
        values = record.id, self._consumer, record.key, record.fingerprint, record.token, self._retention_ms
        token, state, fingerprint, result, *database = await self._upsert(session, "claim", *values)
        record.database = database[0] if database else b""
        if token == record.token:
            return
        if state == b"discarded" and fingerprint != record.fingerprint:
            await self._reclaim(session, record, token)
            return
        if state == b"discarded":
            text = "an operator has discarded the message; a correction needs another fingerprint"
            raise _RejectedError(KvonceError(text, "DEAD", "not_applied", action="dead_letter"))
        if fingerprint and fingerprint != record.fingerprint:  # An imported key has none.
            text = "a different message has the same key"
            raise _RejectedError(ConflictError(text, "CONFLICT", "not_applied", action="dead_letter"))
        if state in (b"done", b"stale"):
            raise _DuplicateError(result if state == b"done" else None)
        if state == b"dead":
            text = f"the message was rejected permanently: {result.decode(errors='replace')}"
            raise _RejectedError(KvonceError(text, "DEAD", "not_applied", action="dead_letter"))
        if state != b"released":
            text = "a function committed before it finished, so the message may be partly applied"
            raise _RejectedError(UncertainError(text, "UNCERTAIN", "unknown"))
        await self._reclaim(session, record, token)

    async def _reclaim(self, session: Session, record: "_Record", token: bytes) -> None:
        """Take over a readmitted or discarded row, which has that token."""
        await session.execute(self._sql["reclaim"], record.fingerprint, record.token, self._retention_ms, record.id)
        if record.entity:  # An uncertain attempt may have advanced it, which must not make this one stale.
            await session.execute(self._sql["reclaim_entity"], record.token, record.entity_id, token)

    async def _confirm(self, session: Session, record: "_Record") -> None:
        """Make the caller's commit wait for replication, which the first delivery may have missed.

        On PostgreSQL the claim has done so, although its savepoint was rolled back.
        """
        if self._dialect == "mysql":
            await session.execute(self._sql["confirm"], record.token, record.id)

    async def _confirm_rejection(self, session: Session, record: "_Record") -> None:
        """Like `_confirm`, but restore the row's token, which it needs if it is readmitted."""
        if self._dialect == "mysql":  # The rollback may have unlocked the row, so it is read again.
            for token, *_ in await session.rows(self._sql["claim_read"], record.id):
                await self._confirm(session, record)
                await session.execute(self._sql["confirm"], token, record.id)

    async def _advance(self, session: Session, record: "_Record") -> bool:
        """Lock the message's entity and advance its sequence. Return False if the message is stale."""
        if not record.entity:
            return True
        values = record.entity_id, self._consumer, record.entity, record.sequence, record.token, 2 * self._retention_ms
        return (await self._upsert(session, "advance", *values))[0] == record.token

    async def _finish(self, session: Session, record: "_Record", state: str, result: bytes | None) -> None:
        if await session.execute(self._sql["finish"], state, result, record.id, record.token) != 1:
            raise ended()

    async def _upsert(self, session: Session, name: str, row_id: bytes, *values: object) -> list[bytes]:
        if self._dialect == "mysql":  # It has no RETURNING.
            await session.execute(self._sql[name], row_id, *values)
            row = await session.query(self._sql[name + "_read"], row_id)
        else:
            row = await session.query(self._sql[name], row_id, *values)
        return [to_bytes("a column", column or b"") for column in row]

    def _for_table(self, name: str, table: str) -> str:
        keep = "AND state <> 'pending'" if table == "messages" else ""
        return self._sql[name].replace("{table}", f"{self._prefix}_{table}").replace("{keep}", keep)

    async def _check_tables(self, session: Session) -> None:
        if await self._ask_citus(session, "local_to_coordinator"):
            logging.getLogger("kvonce").warning(_LOCAL_TO_COORDINATOR)
        for table in _TABLES:
            await self._check_table(session, f"{self._prefix}_{table}")
            if not await session.number(self._for_table("check_unique", table)):
                raise misconfigured(f"table {self._prefix}_{table} must have the column id as its primary key")
        await self._check_keys_are_here(session, self._consumer)


class _Record:
    """The validated columns of one call's message."""

    def __init__(
        self, consumer: bytes, key: object, body: object, fingerprint: object, entity: object, sequence: object
    ) -> None:
        if (entity is None) != (sequence is None):
            raise invalid("pass both entity and sequence, or neither")
        with checking_key():
            self.key = _to_name("key", key, 4096)
            require_identifying("key", self.key)
        self.id = _row_id(consumer, self.key)
        self.fingerprint = _to_fingerprint(body, fingerprint)
        self.entity = b"" if entity is None else _to_name("entity", entity, 4096)
        with checking_key():
            require_identifying("entity", self.entity)
        self.entity_id = _row_id(consumer, self.entity)
        self.sequence = "" if sequence is None else f"{to_integer('sequence', sequence, 0, 2**64 - 1):020d}"
        self.token = secrets.token_bytes(16)
        self.database = b""  # MySQL's current database at the time of the claim


class _DuplicateError(Exception):
    """Rolls back the savepoint of a call that found its message done, or stale if `result` is None."""

    def __init__(self, result: bytes | None) -> None:
        self.result = result


class _RejectedError(Exception):
    """Rolls back the savepoint of a call whose message's row prevents it from running."""

    def __init__(self, error: KvonceError) -> None:
        self.error = error


def _to_fingerprint(body: object, fingerprint: object) -> bytes:
    if isinstance(fingerprint, RawFingerprint):
        return bytes(fingerprint)
    content = body if fingerprint is None else to_bytes("fingerprint", fingerprint) or body
    return hashlib.sha256(b"" if content is None else to_bytes("body or fingerprint", content)).digest()


def _to_name(name: str, data: object, limit: int) -> bytes:
    value = to_bytes(name, data)
    if not 1 <= len(value) <= limit:
        raise invalid(f"{name} has {len(value)} bytes; it must have 1 to {limit}")
    return value


def _row_id(consumer: bytes, name: bytes) -> bytes:
    """A hash compares byte for byte under every collation, and fits into every index."""
    return hashlib.sha256(b"".join(len(part).to_bytes(4, "big") + part for part in (consumer, name))).digest()


async def _run(session: Session, call: Callable[[], object], codec: Codec) -> bytes:
    nesting = Nesting()
    try:
        with session.without_rollback():
            value = await session.resolve(call())
    except Declined as error:
        if nesting.is_nested(error):
            raise handler_error(error) from error
        value = error
    except KvonceError as error:
        raise handler_error(error) from error
    except Exception as error:
        mark_handled(error)
        raise
    if isinstance(value, Declined):  # Raising it would roll back the caller's transaction, and the record with it.
        text = "the SQL inbox cannot store Declined; return an ordinary result that describes the rejection"
        raise HandlerError(text, "HANDLER_FAILED", "not_applied") from value
    check_finished(value)
    return _encode(value, codec)


def _encode(value: object, codec: Codec) -> bytes:
    try:
        result = codec.encode(value)
    except TypeError as error:
        if codec.has_serializer:
            raise
        raise TypeError(f"the function's result cannot be stored: {error}; {_WHAT_TO_RETURN}") from error
    if len(result) > _MAX_RESULT_BYTES:
        text = f"the result has {len(result)} bytes, but the limit is {_MAX_RESULT_BYTES}"
        raise KvonceError(text, "RESULT_TOO_LARGE", "not_applied")
    return result


def _imported_result(value: object, serializer: Serializer | None) -> bytes:
    if isinstance(value, Declined):
        raise invalid("the SQL inbox cannot store Declined; pass an ordinary result")
    codec = Codec(lambda: None, None, None if value is None else serializer)
    try:
        stored = codec.encode(value)
    except Exception as error:
        raise invalid(f"result cannot be stored: {error}") from error
    return _to_name("result", stored, _MAX_RESULT_BYTES)


async def _restore_database(session: Session, name: bytes) -> None:
    """Undo a function's USE, which survives the rollback. A retry would record its key in the other database."""
    if not name:
        return
    with suppress(Exception):  # The call's own error is the useful one.
        [current] = await session.query("SELECT DATABASE()")
        if to_bytes("a column", current or b"") != name:
            await session.execute(f"USE `{name.decode().replace('`', '``')}`")


def _read_back(result: bytes, codec: Codec) -> Any:
    """Decode a new result. A failure rolls back the savepoint, so it must not advise acknowledging."""
    try:
        return codec.decode(result, replayed=False)
    except ResultUnavailableError as error:
        text = f"the result cannot be decoded after it was encoded: {error.__cause__}"
        raise KvonceError(text, "RESULT_NOT_JSON", "not_applied") from error.__cause__


def _stale() -> KvonceError:
    text = "a message with the same or a higher sequence was already applied for this entity"
    return KvonceError(text, "STALE", "not_applied", action="ack")
