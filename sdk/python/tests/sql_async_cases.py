"""Tests of the SQL inbox and outbox with asyncio. TestSQLDrivers in sdk/conformance runs this file.

PGHOST and PGUSER locate PostgreSQL. The working directory holds the code in the guide.
"""

import asyncio
import contextlib
import sqlite3

import anyio
import asyncpg
import httpx
import kvonce
import psycopg
import pytest
import sqlalchemy
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session, async_sessionmaker, create_async_engine

pytestmark = pytest.mark.anyio
inbox = kvonce.SqlInbox("postgres", "payments", table_prefix="aio")
outbox = kvonce.SqlOutbox("postgres", "events", table_prefix="aio_out")


class Effect(orm.declarative_base()):
    __tablename__ = "aio_effects"
    n = sqlalchemy.Column(sqlalchemy.Integer, primary_key=True, autoincrement=False)


@pytest.fixture(scope="module")
def anyio_backend():
    return "asyncio"


@pytest.fixture(scope="module", params=["psycopg", "psycopg session", "asyncpg session", "asyncpg connection"])
async def driver(request):
    name, _, kind = request.param.partition(" ")
    engine = create_async_engine(f"postgresql+{name}://")

    @contextlib.asynccontextmanager
    async def transaction(autocommit=False):
        bind = engine.execution_options(isolation_level="AUTOCOMMIT") if autocommit else engine
        if kind:
            opened = AsyncSession(bind) if kind == "session" else bind.connect()
        else:
            opened = await psycopg.AsyncConnection.connect(autocommit=autocommit)
        async with opened as connection:
            yield connection
            await connection.commit()

    column("DROP TABLE IF EXISTS aio_messages, aio_effects; CREATE TABLE aio_effects (n integer)")
    async with transaction() as connection:
        await inbox.create_schema_async(connection)
        await outbox.create_schema_async(connection)
        await outbox.check_async(connection)
    yield transaction
    await engine.dispose()


@pytest.fixture
def transaction(driver):
    column("DELETE FROM aio_messages; DELETE FROM aio_entities; DELETE FROM aio_effects; DELETE FROM aio_out_events")
    return driver


def column(statement):
    with psycopg.connect(autocommit=True) as connection:
        cursor = connection.execute(statement)
        return sorted(value for (value,) in cursor) if cursor.description else None


def committed():
    return column("SELECT message_key FROM aio_messages"), column("SELECT n FROM aio_effects")


async def execute(connection, statement):
    await connection.execute(statement if hasattr(connection, "cursor") else sqlalchemy.text(statement))


def effect(n, then=None):
    async def apply(connection):
        if hasattr(connection, "add"):
            connection.add(Effect(n=n))
        else:
            await execute(connection, f"INSERT INTO aio_effects VALUES ({n})")
        if then:
            await then(connection)
        return n

    return apply


def invalid(match):
    return pytest.raises(kvonce.InvalidArgumentError, match=match)


async def test_copies_conflicts_stale_messages_and_cleanup(transaction):
    async def deliver(key, n, **options):
        async with transaction() as connection:
            return await inbox.once_async(connection, key, effect(n), entity="e", sequence=2, **options)

    [winner] = set(await asyncio.gather(*(deliver("k", n) for n in range(4))))
    with pytest.raises(kvonce.ConflictError):
        await deliver("k", 5, body="other")
    with pytest.raises(kvonce.KvonceError, match="higher sequence"):
        await deliver("stale", 6)
    assert committed() == ([b"k"], [winner])
    column("UPDATE aio_messages SET expires_at = 0")
    async with transaction() as connection:
        assert await inbox.cleanup_async(connection) == 1


async def test_a_failure_undoes_only_its_own_call(transaction):
    async def nested(connection):
        with pytest.raises(Exception, match="division by zero"):
            await inbox.once_async(connection, "b", effect(2, lambda c: execute(c, "SELECT 1 / 0")))
        await asyncio.create_task(inbox.once_async(connection, "c", lambda c: effect(3)(c)))

    async with transaction() as connection:
        await inbox.once_async(connection, "a", effect(1, nested))
    assert committed() == ([b"a", b"c"], [1, 3])


async def test_a_function_that_rolls_back_is_reported(transaction):
    with pytest.raises(kvonce.HandlerError):
        async with transaction() as connection:
            await inbox.once_async(connection, "k", effect(1, lambda c: c.rollback()))
    assert committed() == ([], [])


async def test_concurrent_calls_on_one_connection_are_rejected(transaction):
    async with transaction() as connection:
        calls = [asyncio.create_task(inbox.once_async(connection, str(n), effect(n))) for n in range(3)]
        with invalid("another task"):
            await asyncio.gather(*calls)
        await connection.rollback()
        await asyncio.wait(calls)
    assert committed() == ([], [])


@pytest.mark.parametrize("scope", ["asyncio", "anyio"])  # anyio also cancels the statements that clean up.
@pytest.mark.parametrize("wait", [lambda _: asyncio.sleep(60), lambda c: execute(c, "SELECT pg_sleep(0.2)")])
async def test_a_commit_after_a_cancellation_fails_or_has_exactly_the_earlier_work(transaction, scope, wait):
    async def cancel(connection):
        repeated.cancel() if scope == "anyio" else single.reschedule(0)
        await wait(connection)

    expected = [b"a"], [1]
    try:
        async with transaction() as connection:
            await inbox.once_async(connection, "a", effect(1))
            with contextlib.suppress(TimeoutError), anyio.CancelScope() as repeated:
                async with asyncio.timeout(None) as single:
                    await inbox.once_async(connection, "b", effect(2, cancel))
    except (kvonce.InvalidArgumentError, sqlalchemy.exc.SQLAlchemyError, psycopg.OperationalError):
        expected = [], []
    assert committed() == expected


async def test_a_cancellation_between_any_two_steps_is_safe():
    async with await psycopg.AsyncConnection.connect() as connection:
        await inbox.create_schema_async(connection)
        for steps in range(1, 40):
            await inbox.once_async(connection, f"earlier {steps}", lambda _: "kept")
            call = asyncio.create_task(inbox.once_async(connection, f"cancelled {steps}", lambda _: asyncio.sleep(60)))
            for _ in range(steps):
                await asyncio.sleep(0)
            call.cancel()
            with pytest.raises(asyncio.CancelledError):
                await call
            with invalid("was cancelled"):
                await connection.commit()
        assert await inbox.once_async(connection, "earlier 1", lambda _: "again") == "again"


@pytest.mark.parametrize("driver", ["psycopg", "psycopg session"], indirect=True)
async def test_a_commit_after_another_tasks_failed_statement_raises_an_error(transaction):
    async def deliver():
        async with transaction() as connection:
            await inbox.once_async(connection, "k", effect(1))
            await asyncio.gather(execute(connection, "SELECT 1 / 0"), return_exceptions=True)

    with pytest.raises(kvonce.HandlerError, match="await every statement"):
        await deliver()
    assert committed() == ([], [])
    async with transaction() as connection:  # The pool returns the same connection.
        await inbox.once_async(connection, "k", effect(2))
    assert committed() == ([b"k"], [2])


async def test_a_transaction_block_reports_an_unawaited_statement_that_fails():
    async def deliver():
        async with connection.transaction():
            await inbox.once_async(connection, "unawaited", lambda _: None)
            await add_event(connection)
            strays.append(asyncio.create_task(connection.execute("SELECT 1 / 0")))
            await asyncio.sleep(0)  # The statement takes the connection before the commit does.

    strays = []
    async with await psycopg.AsyncConnection.connect() as connection:
        await inbox.create_schema_async(connection)
        await outbox.create_schema_async(connection)
        with pytest.raises(kvonce.HandlerError, match="await every statement"):
            await deliver()
        assert isinstance(strays[0].exception(), psycopg.errors.DivisionByZero)


async def test_a_commit_succeeds_after_an_error_that_a_savepoint_has_undone():
    async with await psycopg.AsyncConnection.connect() as connection:
        await inbox.create_schema_async(connection)
        async with connection.transaction():
            await inbox.once_async(connection, "recovered", lambda _: "first")
            with pytest.raises(psycopg.errors.DivisionByZero):
                async with connection.transaction():
                    await connection.execute("SELECT 1 / 0")
            with pytest.raises(psycopg.ProgrammingError, match="forbidden"):
                await connection.commit()
        assert await inbox.once_async(connection, "recovered", lambda _: "second") == "first"


def add_event(connection):
    return outbox.add_async(connection, key="k", topic="t", body=b"\xff")


async def test_an_event_commits_with_its_transaction(transaction):
    async with transaction() as connection:
        await add_event(connection)
        await connection.rollback()
        for _ in range(2):
            await inbox.once_async(connection, "k", effect(1, add_event))
    async with transaction() as connection:
        assert (await outbox.status_async(connection)).events == 1
    assert column("SELECT body FROM aio_out_events") == [b"\xff"]


@pytest.mark.parametrize("alone", [False, True])
async def test_a_forgotten_await_prevents_the_commit(transaction, alone):
    with invalid("not awaited for the event 'k'"):
        async with transaction() as connection:
            add_event(connection).close()
            if not alone:
                await effect(1, add_event)(connection)
    async with transaction() as connection:  # The pool returns the same connection.
        await effect(2)(connection)
    assert committed() == ([], [2])


async def test_a_late_add_cannot_join_the_next_transaction():
    async with await psycopg.AsyncConnection.connect() as connection:
        await outbox.create_schema_async(connection)
        with invalid("not awaited"):
            async with connection.transaction():
                late = asyncio.create_task(add_event(connection))
        await late
        with invalid("not awaited"):
            await connection.commit()


async def test_mistakes_are_explained(transaction):
    async with transaction(autocommit=True) as connection:
        with invalid("not in a transaction"):
            await inbox.once_async(connection, "k", effect(1))
        with invalid("not in a transaction"):
            await add_event(connection)
        with invalid("_async"):
            outbox.add(connection, key="k", topic="t")
        with invalid("once_async"):
            inbox.once(connection, "k", effect(1))
        with invalid(r"support \w+\.Async.*_async"):
            inbox.once(connection, "k", lambda _: 1)
        with invalid("create the tables"):
            await kvonce.SqlInbox("postgres", "c", table_prefix="missing").check_async(connection)


async def test_unsupported_drivers_are_named():
    raw = await asyncpg.connect()
    await raw.close()
    with invalid("support asyncpg.Connection"):
        inbox.check(raw)
    with contextlib.closing(sqlite3.connect(":memory:")) as blocking:
        engine = create_async_engine("postgresql+asyncpg://")
        for connection, name in ((raw, "asyncpg"), (blocking, "sqlite3"), (engine, "sqlalchemy.AsyncEngine")):
            with invalid(f"support {name}"):
                await inbox.check_async(connection)


def watch_cleanup(monkeypatch, recipes_inbox):
    """Return an event that is set after the recipe's first cleanup."""

    async def cleanup_async(connection):
        await kvonce.SqlInbox.cleanup_async(recipes_inbox, connection)
        has_cleaned.set()

    has_cleaned = asyncio.Event()
    monkeypatch.setattr(recipes_inbox, "cleanup_async", cleanup_async)
    return has_cleaned


async def test_the_recipe(monkeypatch):
    monkeypatch.setenv("DATABASE_URL", "postgresql+asyncpg://")
    column("CREATE DATABASE recipe")  # TypeScript's recipes use the same table at the same time.
    monkeypatch.setenv("PGDATABASE", "recipe")
    import async_ledger

    column("CREATE TABLE debits (payment text, cents integer)")
    has_cleaned = watch_cleanup(monkeypatch, async_ledger.inbox)
    cleaner = await async_ledger.start()
    await asyncio.wait_for(has_cleaned.wait(), 60)
    await asyncio.gather(*(async_ledger.receive(b'{"id": "1", "cents": 5}') for _ in range(3)))
    commits = []
    sqlalchemy.event.listen(async_ledger.engine.sync_engine, "commit", commits.append)
    with pytest.raises(kvonce.ConflictError):
        await async_ledger.receive(b'{"id": "1", "cents": 6}')
    column("UPDATE kvonce_inbox_messages SET state = 'pending'")
    with pytest.raises(kvonce.KvonceError, match="UNCERTAIN"):
        await async_ledger.receive(b'{"id": "1", "cents": 5}')
    assert len(commits) == 2
    async with async_ledger.engine.connect() as connection:
        await connection.exec_driver_sql("SELECT cents FROM debits")
        await async_ledger.inbox.check_async(connection)
        await connection.exec_driver_sql("UPDATE debits SET cents = 7")
        with pytest.raises(kvonce.InvalidArgumentError, match="check would commit the open transaction"):
            await async_ledger.inbox.check_async(connection)
    assert column("SELECT cents FROM debits") == [5]
    scoped = async_scoped_session(async_sessionmaker(async_ledger.engine), asyncio.current_task)
    assert await async_ledger.inbox.once_async(scoped, "2", lambda session: session is scoped)
    await scoped.remove()
    cleaner.cancel()
    await async_ledger.engine.dispose()
    assert column("SELECT cents FROM debits") == [5]


async def test_the_fastapi_recipe(monkeypatch):
    monkeypatch.setenv("DATABASE_URL", "postgresql+asyncpg://")
    column("CREATE DATABASE fastapi")
    monkeypatch.setenv("PGDATABASE", "fastapi")
    import api

    async def post(key, cents):
        response = await client.post("/payments", json={"id": key, "cents": cents})
        return response.status_code, response.json()

    column("CREATE TABLE payments (id text); CREATE TABLE wallet (cents integer CHECK (cents >= 0))")
    column("INSERT INTO wallet VALUES (0)")
    client = httpx.AsyncClient(transport=httpx.ASGITransport(api.app), base_url="http://test")
    has_cleaned = watch_cleanup(monkeypatch, api.inbox)
    async with api.app.router.lifespan_context(api.app), client:
        await asyncio.wait_for(has_cleaned.wait(), 60)
        assert await post("refund", -5) == (409, {"detail": "insufficient funds"})
        assert await asyncio.gather(*(post("credit", 7) for _ in range(4))) == [(200, {"balance": 7})] * 4
        assert await post("refund", -5) == (200, {"balance": 2})
        commits = []
        sqlalchemy.event.listen(api.engine.sync_engine, "commit", commits.append)
        assert (await post("credit", 7), len(commits)) == ((200, {"balance": 7}), 1)
    await api.engine.dispose()
    assert (column("SELECT id FROM payments"), column("SELECT cents FROM wallet")) == (["credit", "refund"], [2])


async def test_an_import_commits_keys_from_either_kind_of_iterable(transaction):
    async def keys():
        for key in ("a", "b"):
            await asyncio.sleep(0)
            yield key

    async with transaction() as connection:
        assert await inbox.import_keys_async(connection, ["a"]) == kvonce.ImportReport(1, 0)
        assert await inbox.import_keys_async(connection, keys(), result=7) == kvonce.ImportReport(1, 1)
        assert committed() == ([b"a", b"b"], [])
        assert [await inbox.once_async(connection, key, effect(1), body="any") for key in "ab"] == [None, 7]


async def test_an_import_explains_a_stream_on_its_own_session(transaction):
    engine = create_async_engine("postgresql+asyncpg://")
    async with AsyncSession(engine) as session:
        keys = await session.stream_scalars(sqlalchemy.text("SELECT n::text FROM generate_series(1, 2000) AS n"))
        with pytest.raises(kvonce.InvalidArgumentError, match="another connection"):
            await inbox.import_keys_async(session, keys)
    await engine.dispose()
