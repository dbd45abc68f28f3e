"""Creates and checks the tables of the SQL inbox and outbox."""

import logging
import re
import sys
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, ClassVar, Literal

from .._encoding import to_bytes
from .._errors import AuthError, InvalidArgumentError, invalid
from .async_session import AsyncSqlConnection, run_async
from .callers_work import require_no_work
from .private import require_sqlalchemy_members
from .schemas import apply_names, check_schema, in_schema, other_schemas, quote
from .session import Session, SqlAlchemyConnection, SqlConnection, describe, run_blocking
from .watcher import start_watcher

SqlDialect = Literal["postgres", "mysql", "sqlite"]
_DIALECT_ALIASES = {"postgresql": "postgres", "mariadb": "mysql"}  # as in SQLAlchemy's engine.dialect.name

_log = logging.getLogger("kvonce")

_NOT_DURABLE = "a crash can lose committed messages, because the database does not sync each commit; set %s"
_ELSEWHERE = (
    "creating empty %s tables, although they exist in schema %s; "
    "unless you need separate tables, as for a tenant, name that schema with the option schema"
)
_CREATED_ON_WORKER = (
    "cannot create the tables on a Citus worker node, because the other nodes would not share them; "
    "connect to the coordinator"
)
_FOUND_ON_WORKER = (
    "the %s tables are local to this Citus worker node, so programs that connect to other nodes "
    "can repeat messages or miss events; move the rows to the coordinator's tables, and connect there"
)
_SCHEMA_VERSION = 1
_DENIED = re.compile(r"\[(42501|1044|1142|1143|1370)\]|readonly database|not authorized")
_MISCONFIGURED = re.compile(r"\[(42...|3F000|1046|1054|1064|1146|1305)\]|no such |syntax error|unrecognized token")
_DROPPED_INDEX = re.compile(r"no such index|Key 'lap' doesn't exist")  # A relay continues without it.
_HIDDEN_SETTING = re.compile(r"\[(1105|1193|1227|1235)\]|prohibited|authorization denied")


class SqlTables(ABC):
    _STATEMENTS: ClassVar[dict[str, dict[str, str]]]
    _DEFAULT_PREFIX: ClassVar[str]

    def __init__(self, dialect: SqlDialect | str, table_prefix: str, schema: str | None) -> None:
        if not isinstance(dialect, str) or dialect not in (*self._STATEMENTS, *_DIALECT_ALIASES):
            raise invalid(f"dialect must be postgres, mysql or sqlite, not {dialect!r}")
        dialect = _DIALECT_ALIASES.get(dialect, dialect)
        if not isinstance(table_prefix, str) or not re.fullmatch(r"[a-z_][a-z0-9_]{0,39}", table_prefix):
            raise invalid("table_prefix must be a lowercase SQL identifier of at most 40 characters")
        check_schema(dialect, schema)
        # The first call may come from a consumer's handler, whose message would then fail.
        if "sqlalchemy.orm" in sys.modules:
            require_sqlalchemy_members()
        self._dialect = dialect
        self._prefix = table_prefix
        self._quoted_schema = quote(dialect, schema) if schema else ""
        self._sql = self._build_statements()
        self._checked = False
        self._durability_checked = False
        self._warned_calls: set[str] = set()
        start_watcher()

    def __setstate__(self, state: dict[str, Any] | tuple[dict[str, Any], dict[str, Any]]) -> None:
        """A pickle has the statements of the release that wrote it, which may not fit this code."""
        attributes, slots = state if isinstance(state, tuple) else (state, {})  # A subclass may have slots.
        vars(self).update(attributes)
        for name, value in slots.items():
            object.__setattr__(self, name, value)
        self._sql.update(self._build_statements())  # A consumer or a relay shares this dictionary.
        start_watcher()

    def _build_statements(self) -> dict[str, str]:
        schema = self._quoted_schema[1:-1] or None
        return {
            name: apply_names(text, self._dialect, self._DEFAULT_PREFIX, self._prefix, schema)
            for name, text in self._STATEMENTS[self._dialect].items()
        }

    def schema(self) -> str:
        """Return the statements that create the tables, for a migration tool. They can be repeated."""
        return self._sql["schema"]

    def create_schema(self, connection: SqlConnection | SqlAlchemyConnection) -> None:
        """Create the tables unless they exist, and commit."""
        run_blocking(connection, self._dialect, self._create_schema)

    async def create_schema_async(self, connection: AsyncSqlConnection) -> None:
        """Like `create_schema`, for asyncio."""
        await run_async(connection, self._dialect, self._create_schema)

    def check(self, connection: SqlConnection | SqlAlchemyConnection) -> None:
        """Check the dialect, the tables and the permissions, and commit. Call it at startup to fail early."""
        run_blocking(connection, self._dialect, self._check_and_commit)

    async def check_async(self, connection: AsyncSqlConnection) -> None:
        """Like `check`, for asyncio."""
        await run_async(connection, self._dialect, self._check_and_commit)

    async def _create_schema(self, session: Session) -> None:
        await require_no_work(session, self._dialect, "create_schema")
        if self._dialect == "postgres":
            # Concurrent CREATE TABLE IF NOT EXISTS statements can fail, and asyncpg takes one statement at a time.
            statements = [f"DO $$ BEGIN PERFORM pg_advisory_xact_lock(7742362191276172133);\n{self.schema()}\nEND $$"]
        else:
            statements = self.schema().split(";\n")
        async with session.transaction():
            # Even CREATE INDEX IF NOT EXISTS waits for running handlers, and blocks new ones meanwhile.
            if not await self._has_schema(session):
                if await self._ask_citus(session, "local_to_worker"):
                    raise misconfigured(_CREATED_ON_WORKER)
                if schemas := await self._found_elsewhere(session):  # Each tenant can have its own tables.
                    _log.warning(_ELSEWHERE, self._prefix, schemas)
                for statement in statements:
                    await session.execute(statement)

    async def _has_schema(self, session: Session) -> bool:
        try:
            for table in re.findall(r"CREATE TABLE IF NOT EXISTS (?:\S+\.)?(\w+)", self.schema()):
                if not await session.number(self._sql["check_exists"].replace("{table}", table)):
                    return False
            return await session.number(self._sql["check_version"]) > 0
        except Exception as error:  # On PostgreSQL a missing table is no error, and any error ends the transaction.
            if _MISCONFIGURED.search(describe(error)) and self._dialect != "postgres":
                return False
            raise

    async def _found_elsewhere(self, session: Session) -> str:
        if self._dialect == "sqlite":
            return ""
        [schemas] = await session.query(self._sql["found_elsewhere"])
        return to_bytes("a column", schemas).decode()

    async def _ask_citus(self, session: Session, name: str) -> bool:
        """Return the result of a statement that reads Citus's metadata, or False without Citus."""
        has_citus = self._dialect == "postgres" and await session.number(self._sql["has_citus"]) > 0
        return has_citus and await session.number(self._sql[name]) > 0

    async def _check_and_commit(self, session: Session) -> None:
        await require_no_work(session, self._dialect, "check")
        async with session.transaction():
            await self._check(session)

    async def _check(self, session: Session) -> None:
        with explained(f"the database does not accept the {self._dialect} dialect"):
            await session.query(self._sql["check_dialect"])
        table = f"{self._quoted_schema}.{self._prefix}_schema".lstrip(".")
        await self._check_not_elsewhere(session, table)
        with explained(f"cannot read table {table}; create the tables, and grant SELECT, or set the option schema"):
            [version] = await session.query(self._sql["check_version"])
        if version == 0:
            raise misconfigured(
                f"table {table} is empty, as after restoring a dump without data; "
                f"call create_schema, or run INSERT INTO {table} (version) VALUES ({_SCHEMA_VERSION})"
            )
        if version != _SCHEMA_VERSION:
            raise misconfigured(f"the tables have schema version {version}, but this client needs {_SCHEMA_VERSION}")
        await self._check_tables(session)
        if await self._ask_citus(session, "local_to_worker"):
            _log.warning(_FOUND_ON_WORKER, self._prefix)
        await self._check_durability(session)
        self._checked = True

    async def _check_not_elsewhere(self, session: Session, table: str) -> None:
        """Run this first, because on PostgreSQL a query of a missing table aborts the transaction."""
        with explained(f"cannot read table {table}; grant access to its schema"):
            if self._dialect == "sqlite" or await session.number(self._sql["check_found"]):
                return
            schemas = await self._found_elsewhere(session)
        if schemas:
            raise misconfigured(
                f"table {table} is missing, but the tables exist in schema {schemas}; name their schema with "
                "the option schema, or call create_schema only if you need separate, empty tables"
            )

    async def _check_durability(self, session: Session) -> None:
        if self._durability_checked:
            return
        self._durability_checked = True
        try:
            [remedy] = await session.query(self._sql["check_durability"])
        except Exception as error:
            if self._dialect == "postgres":
                self._durability_checked = False
            elif any(hidden.search(describe(error)) for hidden in (_DENIED, _MISCONFIGURED, _HIDDEN_SETTING)):
                return  # A proxy or an authorizer may hide the settings.
            raise  # An outage or a cancellation may have aborted the transaction, which the caller must know.
        if remedy:
            _log.warning(_NOT_DURABLE, to_bytes("a column", remedy).decode())

    async def _check_table(self, session: Session, table: str) -> None:
        with explained(f"table {table} must exist and allow SELECT, INSERT, UPDATE and DELETE"):
            for probe in ("check_insert", "check_update", "check_delete"):
                await session.execute(self._sql[probe].replace("{table}", table))
        if not await session.number(self._sql["check_engine"].replace("{table}", table)):
            raise misconfigured(f"table {table} must be transactional and durable: InnoDB, logged or journaled on disk")

    async def _check_keys_are_here(self, session: Session, consumer: bytes) -> None:
        """Reject a schema that would make an inbox's consumer forget its keys."""
        schemas = await other_schemas(session, self._sql) if self._quoted_schema else []
        # _has_keys can read a whole table, so it runs only if there are other schemas.
        if not schemas or await self._has_keys(session, self._quoted_schema, consumer):
            return
        if schema := await self._find_keys(session, schemas, consumer):
            raise misconfigured(
                f"the consumer has keys in schema {schema} and none in {self._quoted_schema}, so its messages "
                "would be applied again; remove the option schema to keep an inbox per tenant, "
                "copy the inbox's rows, or give a new consumer its own name"
            )

    async def _find_keys(self, session: Session, schemas: list[str], consumer: bytes) -> str | None:
        """Release each table's locks, because those of all tenants could fill PostgreSQL's lock table."""
        keeps_locks = self._dialect == "postgres" and await session.has_transaction()
        for schema in schemas:
            if keeps_locks:
                await session.execute("SAVEPOINT kvonce_keys")
            found = await self._has_keys(session, schema, consumer)
            if keeps_locks:
                await session.execute("ROLLBACK TO SAVEPOINT kvonce_keys")
                await session.execute("RELEASE SAVEPOINT kvonce_keys")
            if found:
                return schema
        return None

    async def _has_keys(self, session: Session, schema: str, consumer: bytes) -> bool:
        try:
            return await session.number(in_schema(self._sql["has_keys"], schema, consumer)) > 0
        except Exception as error:
            # MySQL's catalog also lists tables that this user may not read.
            if self._dialect == "mysql" and _DENIED.search(describe(error)):
                return False
            raise

    @abstractmethod
    async def _check_tables(self, session: Session) -> None: ...


def misconfigured(message: str) -> InvalidArgumentError:
    return InvalidArgumentError(message, "INVALID_OPTION", "not_applied")


@contextmanager
def explained(problem: str) -> Iterator[None]:
    """Convert the driver's error if the configuration caused it, and not an outage or a lock."""
    try:
        yield
    except Exception as error:
        if describe(error).startswith(("[42P05]", "[26000]")):
            remedy = "behind a connection pooler such as PgBouncer, connect with prepare_threshold=None"
            raise misconfigured(f"{remedy}: {error}") from error
        if _DENIED.search(describe(error)):
            raise AuthError(f"{problem}: {error}", "NOT_ALLOWED", "not_applied") from error
        if _MISCONFIGURED.search(describe(error)) and not _DROPPED_INDEX.search(str(error)):
            raise misconfigured(f"{problem}: {error}") from error
        raise
