"""Tests of existing SQLAlchemy code that commits, rolls back or opens sessions inside the SQL inbox.

They run beside sql_cases.py, as test_sql, and each has its own tables.
"""

import asyncio
import contextlib
import functools
import importlib
import itertools
import re
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import kvonce
import pytest
import sqlalchemy
from sqlalchemy import orm
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from test_sql import DRIVERS, ENGINES, Database, add_effect, concurrently, throw

UNDONE_COMMIT = "after its handler called commit()"
SECOND_SESSION = "another session or connection.*create_savepoint.*second engine"
LOST_WRITE = "undid a write of another session"
HIDDEN_OBJECTS = "commit hooks.*would miss"
UNWRITTEN = "without the changes of a message"
MESSAGE = kvonce.BrokerMessage(b"{}")

every_driver = pytest.mark.parametrize("db", ENGINES, indirect=True)
every_async_driver = pytest.mark.parametrize("async_engine", ["asyncpg", "psycopg"], indirect=True)


class BusinessError(Exception):
    pass


@pytest.fixture
def db(request):
    db = Database(getattr(request, "param", "psycopg"))
    db.execute("CREATE UNIQUE INDEX {0}_unique ON {0}_effects (n)")
    return db


@pytest.fixture
def add(db):
    return add_effect(db)


@pytest.fixture
def engine(db):
    connect = functools.partial(DRIVERS[db.driver][1], False)
    engine = sqlalchemy.create_engine(ENGINES[db.driver], creator=connect, poolclass=sqlalchemy.QueuePool)
    yield engine
    engine.dispose()


@pytest.fixture
def async_engine(request):
    return create_async_engine(f"postgresql+{request.param}://", poolclass=sqlalchemy.NullPool)


def states(db):
    return [state for (state,) in db.execute("SELECT state FROM {}_messages")]


def insert(db, n):
    return sqlalchemy.text(f"INSERT INTO {db.prefix}_effects VALUES ({n})")


def consumer(db, connect, handler):
    return kvonce.SqlConsumer(db.inbox, connect, key=lambda _: "k", handler=handler)


@every_driver
@pytest.mark.parametrize("kind", ["session", "scoped", "session's connection"])
def test_a_sessions_commit_waits_for_the_key(db, engine, add, kind):
    def commit_twice(_):
        for n in (1, 2):
            add(n)(session)
            session.commit()
        assert (states(db), db.effects()) == ([], [])
        return "first"

    session = orm.scoped_session(orm.sessionmaker(engine)) if kind == "scoped" else orm.Session(engine)
    with contextlib.closing(session):
        owner = session.connection() if kind == "session's connection" else session
        assert db.inbox.once(owner, "k", commit_twice) == "first"
    assert (states(db), db.effects(), db.deliver("k", 3)) == (["done"], [1, 2], "first")


@every_driver
def test_a_connections_commit_waits_for_the_key(db, engine):
    def commit_twice(connection):
        for n in (1, 2):
            connection.execute(insert(db, n))
            connection.commit()
        assert db.effects() == []

    with engine.connect() as connection:
        db.inbox.once(connection, "k", commit_twice)
    assert (states(db), db.effects()) == (["done"], [1, 2])


@every_driver
@pytest.mark.parametrize("kind", ["session", "connection"])
def test_a_commit_inside_a_begin_block_only_flushes(db, engine, kind):
    def commit(owner):
        owner.execute(insert(db, 1))
        owner.commit()

    with orm.sessionmaker(engine).begin() if kind == "session" else engine.begin() as owner:
        db.inbox.once(owner, "k", commit)
        assert (states(db), db.effects()) == ([], [])
        owner.execute(insert(db, 2))
    assert (states(db), db.effects()) == (["done"], [1, 2])


def test_a_nested_calls_commit_waits_for_the_outer_key(db, engine, add):
    def inner(session):
        add(1)(session)
        session.commit()

    def outer(session):
        db.inbox.once(session, "inner", inner)
        assert states(db) == []

    with orm.Session(engine) as session:
        db.inbox.once(session, "outer", outer)
    assert (states(db), db.effects()) == (["done", "done"], [1])


@pytest.mark.parametrize("mode", ["conditional_savepoint", "create_savepoint"])
def test_a_bound_sessions_commit_leaves_the_connections_transaction_open(db, engine, add, mode):
    def commit(_):
        add(1)(session)
        session.commit()

    with engine.begin() as connection:
        with orm.Session(connection, join_transaction_mode=mode) as session:
            db.inbox.once(connection, "k", commit)
        assert states(db) == []
    assert (states(db), db.effects()) == (["done"], [1])


def test_a_connection_without_commit_is_accepted(db, engine, monkeypatch):
    monkeypatch.delattr(sqlalchemy.Connection, "commit")  # as in SQLAlchemy 1.4
    with engine.begin() as connection:
        db.inbox.once(connection, "k", lambda c: c.execute(insert(db, 1)).rowcount)
    assert (states(db), db.effects()) == (["done"], [1])


def test_a_commit_that_the_application_has_replaced_is_left_alone(db, engine, add):
    with orm.Session(engine) as session:
        session.commit = session.flush  # as many test fixtures do
        db.inbox.once(session, "k", lambda s: add(1)(s) and s.commit())
        assert session.commit == session.flush
    assert (states(db), db.effects()) == ([], [])


@every_driver
def test_a_failure_undoes_a_deferred_commit_and_warns_once(db, engine, add, caplog):
    def commit_and_fail(session):
        add(1)(session)
        session.commit()
        raise BusinessError

    with orm.Session(engine) as session:
        db.inbox.once(session, "committed", lambda s: s.commit())
        with pytest.raises(BusinessError):
            db.inbox.once(session, "k", lambda _: throw(BusinessError()))
        assert UNDONE_COMMIT not in caplog.text
        add(2)(session)
        for _ in range(2):
            with pytest.raises(BusinessError):
                db.inbox.once(session, "k", commit_and_fail)
        assert db.effects() == []
        session.commit()
    assert (states(db), db.effects(), caplog.text.count(UNDONE_COMMIT)) == (["done"], [2], 1)


@every_async_driver
@pytest.mark.parametrize("in_block", [False, True])
def test_an_async_sessions_commit_waits_for_the_key(db, async_engine, add, in_block):
    async def commit_twice(session):
        for n in (1, 2):
            add(n)(session)
            await session.commit()
        assert db.effects() == []

    async def main():
        async with AsyncSession(async_engine) as session, session.begin() if in_block else contextlib.nullcontext():
            await db.inbox.once_async(session, "k", commit_twice)
            assert states(db) == ([] if in_block else ["done"])

    asyncio.run(main())
    assert (states(db), db.effects()) == (["done"], [1, 2])


@every_driver
@pytest.mark.parametrize("translate", [False, True])
def test_an_error_after_a_rollback_reaches_the_caller(db, engine, add, translate):
    def insert_duplicate(session):
        try:
            add(1)(session)
            session.commit()
        except sqlalchemy.exc.IntegrityError as error:
            session.rollback()
            if translate:
                raise BusinessError from error
            raise

    db.execute("INSERT INTO {}_effects VALUES (1)")
    with orm.Session(engine) as session:
        db.inbox.once(session, "earlier", add(2))
        with pytest.raises(BusinessError if translate else sqlalchemy.exc.IntegrityError) as caught:
            db.inbox.once(session, "k", insert_duplicate)
        session.commit()
    assert "must not call" not in str(caught.getrepr(style="native"))
    assert (states(db), db.effects()) == (["done"], [1, 2])


@every_driver
@pytest.mark.parametrize("kind", ["flush", "statement"])
@pytest.mark.parametrize("retry", [False, True])
@pytest.mark.filterwarnings("ignore:Session's state has been changed on a non-active transaction")
def test_a_function_that_continues_after_its_rollback_is_told_the_remedy(db, engine, add, kind, retry):
    def write(session, n):
        if kind == "flush":
            add(n)(session)
        else:
            session.execute(insert(db, n))
        session.commit()

    def recover(session):
        try:
            write(session, 1)
        except sqlalchemy.exc.IntegrityError:
            session.rollback()
            if retry:
                write(session, 2)

    db.execute("INSERT INTO {}_effects VALUES (1)")
    with orm.Session(engine) as session:
        with pytest.raises(kvonce.HandlerError, match="create_savepoint"):
            db.inbox.once(session, "k", recover)
        session.commit()
    assert (states(db), db.effects()) == ([], [1])


@pytest.mark.parametrize("ending", ["close", "remove"])
def test_a_function_that_closes_its_session_is_told_the_remedy(db, engine, add, ending):
    def commit_and_close(session):
        add(1)(session)
        session.commit()
        getattr(session, ending)()

    session = orm.scoped_session(orm.sessionmaker(engine))
    with contextlib.closing(session), pytest.raises(kvonce.HandlerError, match=r"close its session.*create_savepoint"):
        db.inbox.once(session, "k", commit_and_close)
    assert (states(db), db.effects()) == ([], [])


def test_a_loop_that_rolls_back_and_retries_is_ended(db, engine):
    def retry(session):
        for _ in range(1000):
            session.rollback()
        pytest.fail("the loop was not ended")

    with orm.Session(engine) as session, pytest.raises(kvonce.HandlerError, match="create_savepoint"):
        db.inbox.once(session, "k", retry)


def test_a_rollback_in_the_final_flush_leaves_earlier_messages_alone(db, engine, add):
    def roll_back(session, *_):
        session.rollback()
        raise BusinessError

    with orm.Session(engine) as session:
        db.inbox.once(session, "earlier", add(1))
        sqlalchemy.event.listen(session, "before_flush", roll_back, once=True)
        with pytest.raises(BusinessError):
            db.inbox.once(session, "k", add(2))
        session.commit()
    assert (states(db), db.effects()) == (["done"], [1])


def test_a_consumer_reports_the_error_behind_the_rollbacks_of_several_layers(db, engine):
    def handler(session, _):
        with contextlib.ExitStack() as layers:
            for _ in range(3):
                layers.callback(session.rollback)
            session.begin()  # fails, because a transaction has begun

    decision = consumer(db, orm.sessionmaker(engine), handler).attempt(MESSAGE)
    assert (decision.status, type(decision.error)) == ("failed", sqlalchemy.exc.InvalidRequestError)


@every_async_driver
def test_an_async_error_after_a_rollback_reaches_the_caller(db, async_engine, add):
    async def fail(session, *_):
        add(1)(session)
        await session.rollback()
        raise BusinessError

    async def main():
        async with AsyncSession(async_engine) as session:
            with pytest.raises(BusinessError):
                await db.inbox.once_async(session, "k", fail)
            await session.commit()
        return await consumer(db, async_sessionmaker(async_engine), fail).attempt_async(MESSAGE)

    assert (type(asyncio.run(main()).error), states(db), db.effects()) == (BusinessError, [], [])


@every_driver
@pytest.mark.parametrize("caller", ["once", "consumer"])
def test_sessions_in_savepoints_can_roll_back_and_retry(db, engine, add, caller):
    def unit_of_work(connection, *_):
        with orm.sessionmaker(engine)(bind=connection, join_transaction_mode="create_savepoint") as session:
            add(1)(session)
            with pytest.raises(sqlalchemy.exc.IntegrityError):
                session.commit()
            session.rollback()
            add(2)(session)
            session.commit()
            add(3)(session)
            session.flush()
            session.rollback()

    db.execute("INSERT INTO {}_effects VALUES (1)")
    for _ in range(2):
        if caller == "consumer":
            assert not consumer(db, engine.connect, unit_of_work).attempt(MESSAGE).retry
        else:
            with engine.begin() as connection:
                db.inbox.once(connection, "k", unit_of_work)
    assert (states(db), db.effects()) == (["done"], [1, 2])


@every_driver
def test_closed_sessions_of_earlier_messages_do_not_disturb_a_batch(db, engine, add):
    def unit_of_work(n, connection):
        with orm.Session(connection, join_transaction_mode="create_savepoint") as session:
            sessions.append(session)  # A unit of work often keeps its session after closing it.
            add(n)(session)
            session.commit()
        if n % 3 == 0:
            raise BusinessError

    sessions = []
    with engine.connect() as connection:
        for batch in ([1, 2, 3, 4], [5, 6, 7]):
            for n in batch:
                with contextlib.suppress(BusinessError):
                    db.inbox.once(connection, str(n), functools.partial(unit_of_work, n))
            connection.commit()
    assert (states(db), db.effects()) == (["done"] * 5, [1, 2, 4, 5, 7])


@every_driver
@pytest.mark.parametrize("idle_sessions", [1, 2])
def test_closing_an_idle_session_leaves_finished_calls_alone(db, engine, idle_sessions):
    with engine.begin() as connection:
        sessions = [savepoint_sessions(connection)() for _ in range(idle_sessions)]
        for key, n in [("a", 1), ("a", 9), ("b", 2)]:
            db.inbox.once(connection, key, lambda c, n=n: c.execute(insert(db, n)).rowcount)
        with pytest.raises(BusinessError):
            db.inbox.once(connection, "failed", lambda _: throw(BusinessError()))
        for session in sessions:
            session.close()
    assert (states(db), db.effects()) == (["done", "done"], [1, 2])


def test_an_idle_session_does_not_hide_the_error_of_a_lost_connection(db, engine):
    def disconnect(connection):
        connection.invalidate()
        raise BusinessError

    with engine.connect() as connection, savepoint_sessions(connection)(), pytest.raises(BusinessError):
        db.inbox.once(connection, "k", disconnect)


@every_async_driver
def test_async_sessions_in_savepoints_can_roll_back_and_retry(db, async_engine, add):
    async def unit_of_work(connection, *_):
        async with AsyncSession(connection, join_transaction_mode="create_savepoint") as session:
            add(1)(session)
            await session.flush()
            await session.rollback()
            add(2)(session)
            await session.commit()

    async def main():
        async with async_engine.connect() as connection:  # It does not commit.
            await db.inbox.once_async(connection, "k", unit_of_work)
        assert db.effects() == []
        return await consumer(db, async_engine.connect, unit_of_work).attempt_async(MESSAGE)

    assert (asyncio.run(main()).status, db.effects()) == ("applied", [2])


def savepoint_sessions(connection):
    return orm.sessionmaker(connection, join_transaction_mode="create_savepoint")


@every_driver
@pytest.mark.parametrize("ending", ["close", "rollback"])
def test_a_reader_that_undoes_an_inner_sessions_commit_fails_the_attempt(db, engine, add, ending):
    def overlap(connection, *_):
        sessions = savepoint_sessions(connection)
        with sessions() as reader:
            reader.execute(sqlalchemy.text("SELECT 1"))
            with sessions.begin() as writer:
                add(1)(writer)
            getattr(reader, ending)()

    with engine.begin() as connection:
        db.inbox.once(connection, "earlier", lambda c: c.execute(insert(db, 2)).rowcount)
        with pytest.raises(kvonce.HandlerError, match=LOST_WRITE):
            db.inbox.once(connection, "k", overlap)
    assert (states(db), db.effects()) == (["done"], [2])
    decision = consumer(db, engine.connect, overlap).attempt(MESSAGE)
    assert (decision.status, states(db), db.effects()) == ("failed", ["done"], [2])
    assert LOST_WRITE in str(decision.error)


def test_a_reader_that_undoes_an_outer_sessions_flush_fails_the_attempt(db, engine, add):
    def overlap(connection):
        sessions = savepoint_sessions(connection)
        with sessions.begin() as writer:
            writer.execute(sqlalchemy.text("SELECT 1"))
            with sessions() as reader:
                reader.execute(sqlalchemy.text("SELECT 1"))
                add(1)(writer)
                writer.flush()

    with engine.begin() as connection, pytest.raises(kvonce.HandlerError, match=LOST_WRITE):
        db.inbox.once(connection, "k", overlap)
    assert (states(db), db.effects()) == ([], [])


@every_async_driver
def test_an_async_reader_that_undoes_a_commit_fails_the_attempt(db, async_engine, add):
    async def overlap(connection):
        sessions = async_sessionmaker(connection, join_transaction_mode="create_savepoint")
        async with sessions() as reader:
            await reader.execute(sqlalchemy.text("SELECT 1"))
            async with sessions.begin() as writer:
                add(1)(writer)

    async def main():
        async with async_engine.begin() as connection:
            with pytest.raises(kvonce.HandlerError, match=LOST_WRITE):
                await db.inbox.once_async(connection, "k", overlap)

    asyncio.run(main())
    assert (states(db), db.effects()) == ([], [])


@every_driver
def test_overlapping_sessions_that_lose_nothing_are_accepted(db, engine, add):
    def overlap(connection):
        sessions = savepoint_sessions(connection)
        with sessions.begin() as committing:
            add(1)(committing)
            committing.flush()
            with sessions() as reader:
                reader.execute(sqlalchemy.text("SELECT 1"))
            with sessions.begin() as writer:
                add(2)(writer)
        with sessions() as reader:
            reader.execute(sqlalchemy.text("SELECT 1"))
            with sessions.begin() as committing_reader:
                committing_reader.execute(sqlalchemy.text("SELECT 1"))
            with sessions() as abandoned, abandoned.begin_nested():
                add(9)(abandoned)
        with sessions() as failed:
            add(1)(failed)
            with pytest.raises(sqlalchemy.exc.IntegrityError):
                failed.flush()  # rolls back at once, so closing the session undoes nothing more
            with sessions.begin() as writer:
                add(3)(writer)
        with sessions(join_transaction_mode="rollback_only") as without_savepoint:
            without_savepoint.execute(sqlalchemy.text("SELECT 1"))
            with sessions.begin() as writer:
                add(4)(writer)

    with engine.begin() as connection:
        db.inbox.once(connection, "k", overlap)
    assert (states(db), db.effects()) == (["done"], [1, 2, 3, 4])


def write_separately(bind, write):
    with orm.Session(bind) as session, session.begin():
        write(session)


def call(db, engine, caller, fn, sessions=None):
    """Deliver the message "k" to fn in the given way, and raise its failure."""
    sessions = sessions or orm.sessionmaker(engine)
    if caller == "consumer":
        decision = consumer(db, sessions, lambda session, _: fn(session)).attempt(MESSAGE)
        if decision.error:
            raise decision.error
        return
    with engine.begin() if caller == "connection" else sessions.begin() as owner:
        db.inbox.once(owner, "k", fn)


@every_driver
def test_a_write_on_another_connection_fails_the_attempt(db, engine, add):
    def execute(statement, *parameters, **options):
        with engine.execution_options(**options).begin() as connection:
            connection.execute(statement, *parameters)

    def ignore_the_error(_):
        with contextlib.suppress(Exception):
            execute(insert(db, 1))

    def replace_the_error(_):
        ignore_the_error(_)
        raise BusinessError

    table = sqlalchemy.table(f"{db.prefix}_effects", sqlalchemy.column("n"))
    mistakes = [
        lambda _: write_separately(engine, add(1)),
        lambda _: execute(table.update().values(n=2)),
        lambda _: execute(table.insert(), [{"n": 1}, {"n": 2}]),
        lambda _: execute(insert(db, 1), no_parameters=True),
        ignore_the_error,
        replace_the_error,
    ]
    for mistake, caller in zip(mistakes, itertools.cycle(["session", "connection", "consumer"])):
        with pytest.raises(kvonce.HandlerError, match=SECOND_SESSION) as caught:
            call(db, engine, caller, mistake)
        assert caught.value.outcome == "not_applied"
    assert (states(db), db.effects()) == ([], [])


@pytest.mark.parametrize("verdict", [kvonce.GiveUp, kvonce.RetryLater])
def test_a_refused_write_is_an_ordinary_failure_whatever_the_handler_raises(db, engine, add, verdict):
    def handler(*_):
        try:
            write_separately(engine, add(1))
        except Exception as error:
            raise verdict("database error") from error

    decision = consumer(db, orm.sessionmaker(engine), handler).attempt(MESSAGE)
    assert (decision.status, states(db)) == ("failed", [])
    assert re.search(SECOND_SESSION, str(decision.error))


@every_async_driver
@pytest.mark.parametrize("verdict", [kvonce.GiveUp, kvonce.RetryLater])
def test_a_refused_async_write_is_an_ordinary_failure_too(db, async_engine, verdict):
    async def handler(*_):
        try:
            async with async_engine.begin() as connection:
                await connection.execute(insert(db, 1))
        except Exception as error:
            raise verdict("database error") from error

    decision = asyncio.run(consumer(db, async_sessionmaker(async_engine), handler).attempt_async(MESSAGE))
    assert (decision.status, states(db)) == ("failed", [])


@every_driver
@pytest.mark.parametrize("caller", ["session", "connection", "consumer"])
def test_an_object_that_is_left_in_another_session_fails_the_attempt(db, engine, add, caller):
    with orm.Session(engine) as other, pytest.raises(kvonce.HandlerError, match=SECOND_SESSION):
        call(db, engine, caller, lambda _: add(1)(other))
    assert states(db) == []


def test_an_object_may_be_left_in_a_session_of_a_second_engine(db, engine, add):
    other_engine = sqlalchemy.create_engine(ENGINES[db.driver], poolclass=sqlalchemy.NullPool)
    with orm.Session(other_engine) as other, orm.Session(engine) as earlier, orm.Session() as unbound:
        add(1)(earlier)
        call(db, engine, "session", lambda _: [add(2)(other), add(3)(unbound)])
    assert states(db) == ["done"]


@pytest.mark.parametrize("db", ["psycopg", "pymysql"], indirect=True)  # SQLite has one writer at a time.
def test_a_nested_call_in_its_own_transaction_can_find_a_duplicate(db, engine, add):
    def step(session):
        db.inbox.once(session, "step", add(1))

    write_separately(engine, step)
    call(db, engine, "session", lambda _: write_separately(engine, step))
    assert (states(db), db.effects()) == (["done", "done"], [1])


def test_a_nested_call_on_another_engine_does_not_hide_a_second_session(db, engine, add):
    def outer(_):
        with other_engine.begin() as connection, contextlib.suppress(kvonce.HandlerError):
            db.inbox.once(connection, "inner", lambda _: write_separately(engine, add(1)))

    other_engine = sqlalchemy.create_engine(ENGINES[db.driver], poolclass=sqlalchemy.NullPool)
    with pytest.raises(kvonce.HandlerError, match=SECOND_SESSION):
        call(db, engine, "session", outer)
    assert (states(db), db.effects()) == ([], [])


@every_driver
def test_a_read_on_another_connection_is_accepted(db, engine, add):
    def apply(session):
        with engine.connect() as reader:
            reader.exec_driver_sql(f"/* UPDATE */ SELECT '; DELETE FROM t' FROM {db.prefix}_effects").all()
        return add(1)(session)

    call(db, engine, "session", apply)
    assert (states(db), db.effects()) == (["done"], [1])


@pytest.mark.parametrize("db", ["psycopg", "pymysql"], indirect=True)  # SQLite has one writer at a time.
def test_writes_that_a_redelivery_cannot_repeat_or_that_use_a_second_engine_are_accepted(db, engine, add):
    connect = functools.partial(DRIVERS[db.driver][1], False)
    other_engine = sqlalchemy.create_engine(ENGINES[db.driver], creator=connect, poolclass=sqlalchemy.NullPool)

    def apply(session):
        add(1)(session)
        session.flush()
        write_separately(session.connection(), add(2))
        write_separately(other_engine, add(3))
        write_separately(engine, lambda other: db.inbox.once(other, "with its own key", add(4)))
        is_running.set()
        other_request.result(60)

    def serve_other_request():
        assert is_running.wait(60)
        write_separately(engine, add(5))

    is_running = threading.Event()
    write_separately(engine, db.inbox.check)  # On MySQL, the first call's check would lock the tables' gaps.
    with ThreadPoolExecutor(1) as pool, orm.sessionmaker(engine).begin() as session:
        other_request = pool.submit(serve_other_request)
        db.inbox.once(session, "k", apply)
        write_separately(engine, add(6))
    assert db.effects() == [1, 2, 3, 4, 5, 6]


@every_async_driver
def test_only_the_running_functions_async_sessions_are_refused(db, async_engine, add):
    async def write(n, after=None):
        if after:
            await after.wait()
        async with AsyncSession(async_engine) as session, session.begin():
            add(n)(session)

    async def write_in_child_task(*_):
        await asyncio.gather(write(3), return_exceptions=True)

    async def main():
        is_running, has_returned = asyncio.Event(), asyncio.Event()
        tasks = [asyncio.create_task(write(1, after=is_running))]

        async def apply(_):
            is_running.set()
            await tasks[0]
            tasks.append(asyncio.create_task(write(2, after=has_returned)))

        async with AsyncSession(async_engine) as session, session.begin():
            await db.inbox.once_async(session, "correct", apply)
            has_returned.set()
            await tasks[1]
            for mistake in (lambda _: write(3), write_in_child_task):
                with pytest.raises(kvonce.HandlerError, match=SECOND_SESSION):
                    await db.inbox.once_async(session, "mistake", mistake)
        return await consumer(db, async_sessionmaker(async_engine), write_in_child_task).attempt_async(MESSAGE)

    decision = asyncio.run(asyncio.wait_for(main(), 60))
    assert (decision.status, states(db), db.effects()) == ("failed", ["done"], [1, 2])


@pytest.fixture
def wallets(monkeypatch):
    monkeypatch.setenv("DATABASE_URL", ENGINES["psycopg"])
    import wallets

    wallets.Base.metadata.create_all(wallets.engine)
    write_separately(wallets.engine, lambda session: session.add(wallets.Wallet(id=1, cents=0)))
    yield wallets
    wallets.Base.metadata.drop_all(wallets.engine)
    wallets.engine.dispose()


def balance(wallets):
    with wallets.SessionLocal() as session:
        return session.get_one(wallets.Wallet, 1).cents


def test_the_first_recipe(wallets):
    from receiver import receive

    with pytest.raises(sqlalchemy.exc.NoResultFound):
        receive({"id": "credit-1", "wallet": 2, "cents": 5})
    concurrently(receive, [{"id": "credit-1", "wallet": 1, "cents": 5}] * 4)
    assert balance(wallets) == 5


@pytest.mark.parametrize("recipe", ["receiver", "ledger"])
def test_a_recipe_deletes_expired_keys(wallets, recipe):
    module = importlib.import_module(recipe)
    with module.engine.begin() as connection:
        module.inbox.once(connection, "expired", lambda _: None)
        connection.exec_driver_sql("UPDATE kvonce_inbox_messages SET expires_at = 0 WHERE message_key = 'expired'")
    module.clean_up()
    with module.engine.begin() as connection:
        assert module.inbox.once(connection, "expired", lambda _: "again") == "again"
    module.engine.dispose()


def test_the_unit_of_work_recipe_retries_after_an_optimistic_lock_fails(wallets):
    from unit_of_work import receive

    def credit_concurrently(*_):
        with DRIVERS["psycopg"][1](True) as connection:
            connection.execute("UPDATE wallets SET cents = cents + 100, version = version + 1")

    sqlalchemy.event.listen(wallets.SessionLocal, "before_flush", credit_concurrently, once=True)
    concurrently(receive, [{"id": f"retried-{n % 3}", "wallet": 1, "cents": 5} for n in range(6)])
    assert balance(wallets) == 115


def test_the_unit_of_work_recipe_has_a_complete_factory(wallets, monkeypatch):
    import unit_of_work

    def credit_in_block(sessions, event):
        with sessions.begin() as session:
            assert isinstance(session, wallets.SessionLocal.class_)
            assert not session.autoflush
            session.get_one(wallets.Wallet, event["wallet"]).cents += event["cents"]

    monkeypatch.setitem(wallets.SessionLocal.kw, "autoflush", False)
    monkeypatch.setattr(unit_of_work, "credit_with_retries", credit_in_block)
    for _ in range(2):
        unit_of_work.receive({"id": "in-block", "wallet": 1, "cents": 5})
    assert balance(wallets) == 5


LATE_IMPORT = """
import sys
import kvonce

inbox = kvonce.SqlInbox("postgres", "late", table_prefix=sys.argv[1])
assert "sqlalchemy" not in sys.modules

from sqlalchemy import Column, Integer, create_engine, orm

class Effect(orm.declarative_base()):
    __tablename__ = sys.argv[1] + "_effects"
    n = Column(Integer, primary_key=True)

def write(_):
    with sessions.begin() as session:
        session.add(Effect(n=1))

sessions = orm.sessionmaker(create_engine("postgresql+psycopg://"))
with sessions.begin() as session:
    inbox.once(session, "k", write)
"""


def test_an_inbox_that_precedes_the_import_of_sqlalchemy_refuses_a_second_session_too(db):
    command = [sys.executable, "-c", LATE_IMPORT, db.prefix]
    assert re.search(SECOND_SESSION, subprocess.run(command, capture_output=True, text=True, timeout=120).stderr)
    assert db.effects() == []


@pytest.mark.parametrize("mode", ["conditional_savepoint", "create_savepoint"])
def test_a_bound_session_can_commit_and_then_close(db, engine, add, mode):
    def unit_of_work(n):
        with session:
            add(n)(session)
            session.commit()
            session.execute(sqlalchemy.select(1))
            add(9)(session)  # Closing discards it.

    with engine.begin() as connection:
        session = orm.Session(connection, join_transaction_mode=mode)
        for n in (1, 2):
            db.inbox.once(connection, f"k{n}", lambda _, n=n: unit_of_work(n))
        assert "close" not in vars(session)
    assert (states(db), db.effects()) == (["done", "done"], [1, 2])


@pytest.mark.parametrize("write", ["flush", "statement"])
def test_closing_a_bound_session_never_keeps_a_write_that_follows_its_commit(db, engine, add, write):
    def unit_of_work(_):
        with session:
            add(1)(session)
            session.commit()
            if write == "flush":
                add(2)(session)
                session.flush()
            else:
                session.execute(insert(db, 2))

    with engine.begin() as connection:
        session = orm.Session(connection)
        with pytest.raises(kvonce.HandlerError):
            db.inbox.once(connection, "k", unit_of_work)
    assert (states(db), db.effects()) == ([], [])


def test_a_failed_flush_of_a_bound_session_does_not_expose_later_statements(db, engine, add):
    def continue_on_connection(connection):
        add(1)(session)
        with pytest.raises(sqlalchemy.exc.IntegrityError):
            session.flush()
        session.rollback()
        connection.execute(insert(db, 2))

    with engine.begin() as connection:
        connection.execute(insert(db, 1))
        session = orm.Session(connection)
        with pytest.raises(kvonce.KvonceError):
            db.inbox.once(connection, "k", continue_on_connection)
    assert (states(db), db.effects()) == ([], [1])


def test_a_retry_does_not_write_the_objects_of_a_failed_attempts_open_session(db, engine, add):
    leaked = []

    def fail_before_closing(connection):
        leaked.append(savepoint_sessions(connection)())
        add(1)(leaked[0])
        raise BusinessError

    with engine.connect() as connection:
        with pytest.raises(BusinessError), connection.begin():
            db.inbox.once(connection, "k", fail_before_closing)
        with connection.begin():
            db.inbox.once(connection, "k", lambda c: c.execute(insert(db, 2)).rowcount)
    assert (states(db), db.effects()) == (["done"], [2])


def test_a_reader_that_undoes_an_atomic_increment_fails_the_attempt(db, wallets):
    def overlap(connection):
        sessions = savepoint_sessions(connection)
        with sessions() as reader:
            reader.execute(sqlalchemy.text("SELECT 1"))
            with sessions.begin() as writer:
                writer.get_one(wallets.Wallet, 1).cents = wallets.Wallet.cents + 10

    with wallets.engine.begin() as connection, pytest.raises(kvonce.HandlerError, match=LOST_WRITE):
        db.inbox.once(connection, "k", overlap)


def test_an_undone_write_fails_the_attempt_even_if_a_retry_repeats_it(db, engine, add):
    def retry_everything(connection):
        sessions = savepoint_sessions(connection)
        for end_attempt in (orm.Session.rollback, orm.Session.commit):
            with sessions() as outer:
                outer.execute(sqlalchemy.text("SELECT 1"))
                with sessions.begin() as helper:
                    add(1)(helper)
                end_attempt(outer)

    with engine.begin() as connection, pytest.raises(kvonce.HandlerError, match=LOST_WRITE):
        db.inbox.once(connection, "k", retry_everything)
    assert (states(db), db.effects()) == ([], [])


def undo_a_write(sessions, write):
    with sessions() as reader:
        reader.execute(sqlalchemy.text("SELECT 1"))
        with sessions.begin() as writer:
            write(writer)


@every_driver
@pytest.mark.parametrize("kind", ["statement", "session's connection", "event", "nested call", "connection"])
def test_a_reader_that_undoes_a_write_without_a_flush_fails_the_attempt(db, engine, kind):
    def overlap(connection):
        writes = {
            "statement": lambda writer: writer.execute(insert(db, 1)),
            "session's connection": lambda writer: writer.connection().execute(insert(db, 1)),
            "event": lambda writer: outbox.add(writer, key="e", topic="t"),
            "nested call": lambda writer: db.inbox.once(writer, "inner", lambda _: None),
            "connection": lambda _: connection.execute(insert(db, 1)),
        }
        undo_a_write(savepoint_sessions(connection), writes[kind])

    outbox = kvonce.SqlOutbox(db.dialect, "events", table_prefix=f"{db.prefix}_out")
    if kind == "event":
        write_separately(engine, outbox.create_schema)
    with engine.begin() as connection, pytest.raises(kvonce.HandlerError, match=LOST_WRITE):
        db.inbox.once(connection, "k", overlap)
    assert (states(db), db.effects()) == ([], [])


@every_driver
def test_a_sessions_nested_rollback_that_undoes_another_sessions_write_fails_the_attempt(db, engine):
    def overlap(connection):
        sessions = savepoint_sessions(connection)
        with sessions.begin() as session, session.begin_nested() as savepoint:
            session.execute(sqlalchemy.select(1))
            with sessions.begin() as writer:
                writer.execute(insert(db, 1))
            savepoint.rollback()

    with pytest.raises(kvonce.HandlerError, match=LOST_WRITE):
        call(db, engine, "connection", overlap)


@every_driver
def test_a_session_may_undo_its_own_statements_and_retry(db, engine):
    def write_in_savepoint(session):
        with session.begin_nested():
            session.execute(insert(db, 1))

    def write_twice_on_connection(session):
        connection = session.connection()
        connection.execute(insert(db, 1))
        connection.execute(insert(db, 2))

    def read_and_write_on_connection(session):
        session.execute(sqlalchemy.select(1))
        session.connection().execute(insert(db, 1))

    def write_in_nested_call(session):
        db.inbox.once(session, "inner", lambda inner: inner.execute(insert(db, 1)).rowcount)

    def retry(connection):
        sessions = savepoint_sessions(connection)
        writes = [write_in_savepoint, write_twice_on_connection, read_and_write_on_connection, write_in_nested_call]
        for write, undo in itertools.product(writes, [orm.Session.rollback, orm.Session.close]):
            with sessions() as session:
                write(session)
                undo(session)
        with sessions.begin() as session:
            session.execute(insert(db, 3))
        connection.execute(insert(db, 4))

    call(db, engine, "connection", retry)
    assert (states(db), db.effects()) == (["done"], [3, 4])


@every_async_driver
def test_an_async_session_may_undo_only_its_own_statements(db, async_engine):
    async def retry(connection):
        async with AsyncSession(connection, join_transaction_mode="create_savepoint") as session:
            await session.execute(insert(db, 1))
            await (await session.connection()).execute(insert(db, 2))
            await session.rollback()
            await session.execute(insert(db, 3))
            await session.commit()

    async def overlap(connection):
        sessions = async_sessionmaker(connection, join_transaction_mode="create_savepoint")
        async with sessions() as reader:
            await reader.execute(sqlalchemy.select(1))
            async with sessions.begin() as writer:
                await writer.execute(insert(db, 4))

    async def main():
        async with async_engine.begin() as connection:
            await db.inbox.once_async(connection, "correct", retry)
            with pytest.raises(kvonce.HandlerError, match=LOST_WRITE):
                await db.inbox.once_async(connection, "mistake", overlap)

    asyncio.run(main())
    assert (states(db), db.effects()) == (["done"], [3])


@pytest.mark.parametrize("mode", ["conditional_savepoint", "create_savepoint"])
@pytest.mark.parametrize("history_mode", ["conditional_savepoint", "rollback_only"])
def test_a_session_may_undo_what_its_flush_listener_wrote(db, engine, add, mode, history_mode):
    def write_history(session, _):
        with orm.Session(session.connection(), join_transaction_mode=history_mode) as history:
            add(2)(history)
            history.commit()

    def reject(connection):
        with orm.Session(connection, join_transaction_mode=mode) as session:
            sqlalchemy.event.listen(session, "after_flush", write_history)
            add(1)(session)
            session.flush()
            session.rollback()

    with engine.begin() as connection:
        db.inbox.once(connection, "k", reject)
    assert (states(db), db.effects()) == (["done"], [])


@pytest.mark.parametrize("get_bind", [orm.Session.connection, orm.Session.get_bind])
def test_an_undone_write_of_a_helper_fails_the_attempt(db, engine, add, get_bind):
    def reject(connection):
        with savepoint_sessions(connection)() as session:
            session.execute(sqlalchemy.text("SELECT 1"))
            write_separately(get_bind(session), add(1))
            session.rollback()

    with engine.begin() as connection, pytest.raises(kvonce.HandlerError, match=LOST_WRITE):
        db.inbox.once(connection, "k", reject)
    assert (states(db), db.effects()) == ([], [])


def commit_a_sessions_connection(db, end_session, connection, *_):
    with savepoint_sessions(connection)() as session:
        session.execute(insert(db, 1))
        session.connection().commit()
        end_session(session)


def test_a_session_that_undoes_its_connections_commit_fails_the_attempt(db, engine):
    apply = functools.partial(commit_a_sessions_connection, db, orm.Session.close)
    with engine.begin() as connection, pytest.raises(kvonce.HandlerError, match=r"call session\.commit"):
        db.inbox.once(connection, "k", apply)
    assert consumer(db, engine.connect, apply).attempt(MESSAGE).retry
    assert (states(db), db.effects()) == ([], [])


def test_a_session_may_commit_after_its_connection(db, engine):
    with engine.begin() as connection:
        db.inbox.once(connection, "k", functools.partial(commit_a_sessions_connection, db, orm.Session.commit))
    assert (states(db), db.effects()) == (["done"], [1])


def hooked_sessions(db, add, bind=None):
    """Return a factory whose sessions audit each new effect n as -n, and the effects that each job has found."""

    def audit(session):
        for effect in list(session.new):
            add(-effect.n)(session)

    jobs = []
    sessions = orm.sessionmaker(bind)
    sqlalchemy.event.listen(sessions, "before_commit", audit)
    sqlalchemy.event.listen(sessions, "after_commit", lambda _: jobs.append(db.effects()))
    return sessions, jobs


def queueing_sessions(add, bind):
    """Return a factory whose sessions write the effects in info["queue"] at a commit, and then clear it."""

    def write_queue(session):
        for n in session.info.get("queue", []):
            add(n + next(repeats))(session)

    repeats = itertools.count(step=100)
    sessions = orm.sessionmaker(bind)
    sqlalchemy.event.listen(sessions, "before_commit", write_queue)
    sqlalchemy.event.listen(sessions, "after_commit", lambda session: session.info.clear())
    return sessions


@every_driver
@pytest.mark.parametrize("caller", ["session", "consumer"])
def test_commit_listeners_see_the_real_commit(db, engine, add, caller):
    sessions, jobs = hooked_sessions(db, add, engine)
    for _ in range(2):
        call(db, engine, caller, add(1), sessions)
    assert (states(db), jobs) == (["done"], [[-1, 1], [-1, 1]])


@every_async_driver
def test_async_commit_listeners_see_the_real_commit(db, async_engine, add):
    async def commit(session):
        add(1)(session)
        await session.commit()

    async def handler(session, _):
        add(2)(session)

    async def main():
        async with sessions() as session:
            with pytest.raises(kvonce.HandlerError, match=HIDDEN_OBJECTS):
                await db.inbox.once_async(session, "first", commit)
            await db.inbox.once_async(session, "first", add(1))
            await session.commit()
        await consumer(db, sessions, handler).attempt_async(MESSAGE)

    blocking_sessions, jobs = hooked_sessions(db, add)
    sessions = async_sessionmaker(async_engine, sync_session_class=blocking_sessions.class_)
    asyncio.run(main())
    assert jobs[:2] == [[-1, 1], [-2, -1, 1, 2]]


@every_driver
@pytest.mark.parametrize("caller", ["session", "consumer"])
def test_a_deferred_commit_neither_repeats_before_commit_nor_hides_objects_from_it(db, engine, add, caller):
    def apply(flushes, session):
        add(1)(session)
        session.info["queue"] = [2]
        if flushes:
            session.flush()
        with contextlib.suppress(kvonce.HandlerError):
            session.commit()

    sessions = queueing_sessions(add, engine)
    with pytest.raises(kvonce.HandlerError, match=HIDDEN_OBJECTS):
        call(db, engine, caller, functools.partial(apply, False), sessions)
    call(db, engine, caller, functools.partial(apply, True), sessions)
    assert (states(db), db.effects()) == (["done"], [1, 2])


@every_driver
def test_a_batch_neither_repeats_before_commit_nor_hides_objects_from_it(db, engine, add):
    with queueing_sessions(add, engine).begin() as session:
        db.inbox.once(session, "a", add(1))
        session.info["queue"] = [2]
        with pytest.raises(kvonce.InvalidArgumentError, match=HIDDEN_OBJECTS):
            db.inbox.once(session, "b", add(3))
        session.flush()
        db.inbox.once(session, "b", add(3))
    assert (states(db), db.effects()) == (["done", "done"], [1, 2, 3])


def test_before_commit_runs_once_for_a_session_in_a_savepoint(db, engine, add):
    def apply(session):
        add(1)(session)
        session.info["queue"] = [2]

    with queueing_sessions(add, engine).begin() as session, session.begin_nested():
        db.inbox.once(session, "a", apply)
    with engine.begin() as connection:  # as in a test suite's fixture
        sessions, _ = hooked_sessions(db, add, connection)
        with sessions(join_transaction_mode="create_savepoint") as session:
            db.inbox.once(session, "b", add(3))
            session.commit()
    assert db.effects() == [-3, 1, 2, 3]


def test_a_call_on_a_connection_cannot_leave_objects_to_a_sessions_listeners(db, engine, add):
    sessions, _ = hooked_sessions(db, add, engine)
    with sessions() as session, pytest.raises(kvonce.InvalidArgumentError, match=HIDDEN_OBJECTS):
        db.inbox.once(session.connection(), "k", lambda _: add(1)(session))
    assert states(db) == []


def test_a_connection_cannot_commit_without_the_objects_of_its_session(db, engine, add):
    with engine.connect() as connection:
        connection.begin()
        sessions, _ = hooked_sessions(db, add, connection)
        with sessions() as session:
            db.inbox.once(session, "k", add(1))
        with pytest.raises(kvonce.InvalidArgumentError, match=UNWRITTEN):
            connection.commit()
    assert states(db) == []


def stored_effect(db):
    """Store the effect 1, and return a class that can change its number."""

    class Effect(orm.declarative_base()):
        __tablename__ = f"{db.prefix}_effects"
        n = sqlalchemy.Column(sqlalchemy.Integer, primary_key=True, autoincrement=False)

    db.execute("INSERT INTO {}_effects VALUES (1)")
    return Effect


def increment(effect):
    effect.n += 10


DISCARDS = {
    "refresh": lambda session, effect: session.refresh(effect),
    "expire and change": lambda session, effect: session.expire(effect) or increment(effect),
    "expunge": lambda session, _: session.expunge_all(),
    "connection's commit": lambda session, _: session.connection().commit(),
}


@every_driver
@pytest.mark.parametrize("discard", DISCARDS.values(), ids=DISCARDS)
def test_a_key_never_commits_without_the_changes_that_await_before_commit(db, engine, add, discard):
    def discard_and_commit():
        discard(session, effect)
        session.commit()

    effect_class = stored_effect(db)
    sessions, _ = hooked_sessions(db, add, engine)
    with sessions() as session:
        effect = session.get(effect_class, 1)
        db.inbox.once(session, "k", lambda _: increment(effect))
        with pytest.raises(kvonce.InvalidArgumentError, match=UNWRITTEN):
            discard_and_commit()
        with pytest.raises((kvonce.InvalidArgumentError, sqlalchemy.exc.PendingRollbackError)):
            session.commit()
        session.rollback()
        assert (states(db), db.effects()) == ([], [1])

        effect = session.get(effect_class, 1)
        db.inbox.once(session, "k", lambda _: increment(effect))
        increment(effect)
        session.flush()
        session.refresh(effect)
        session.commit()
    assert (states(db), db.effects()) == (["done"], [21])


@every_async_driver
def test_an_async_key_never_commits_without_the_changes_that_await_before_commit(db, async_engine, add):
    async def main():
        async with AsyncSession(async_engine, sync_session_class=sessions.class_) as session:
            await db.inbox.once_async(session, "k", add(1))
            session.expunge_all()
            await session.commit()

    sessions, _ = hooked_sessions(db, add)
    with pytest.raises(kvonce.InvalidArgumentError, match=UNWRITTEN):
        asyncio.run(main())
    assert states(db) == []


def test_a_flush_listener_may_replace_the_changes_that_await_before_commit(db, engine, add):
    def replace_change(session, *_):
        for effect in session.dirty:
            session.expire(effect)
            add(effect.n + 1)(session)

    effect_class = stored_effect(db)
    sessions, _ = hooked_sessions(db, add, engine)
    sqlalchemy.event.listen(sessions, "before_flush", replace_change)
    call(db, engine, "session", lambda session: increment(session.get(effect_class, 1)), sessions)
    assert (states(db), db.effects()) == (["done"], [1, 2])


@every_driver
def test_after_commit_listeners_alone_postpone_no_flush(db, engine, add):
    effect_class = stored_effect(db)
    sessions = orm.sessionmaker(engine)
    jobs = []
    sqlalchemy.event.listen(sessions, "after_commit", lambda _: jobs.append(db.effects()))
    with sessions.begin() as session:
        effect = session.get(effect_class, 1)
        db.inbox.once(session, "a", lambda _: increment(effect))
        session.refresh(effect)
        add(2)(session)
        db.inbox.once(session, "b", lambda _: add(3)(session) and session.commit())
    assert jobs == [[2, 3, 11]]


@pytest.mark.parametrize("hook", ["before_commit", "after_commit"])
def test_the_last_flush_of_a_session_with_listeners_cannot_write_separately(db, engine, add, hook):
    sessions = orm.sessionmaker(engine)
    sqlalchemy.event.listen(sessions, hook, lambda _: None)
    sqlalchemy.event.listen(sessions, "after_flush", lambda *_: write_separately(engine, add(2)))
    with pytest.raises(kvonce.HandlerError, match=SECOND_SESSION):
        call(db, engine, "session", add(1), sessions)
    assert (states(db), db.effects()) == ([], [])


@pytest.mark.parametrize("db", ["pymysql"], indirect=True)
@pytest.mark.parametrize("flushes", [False, True])
def test_a_session_with_listeners_returns_its_connection_with_the_right_database(db, engine, add, flushes):
    def switch(session):
        session.execute(sqlalchemy.text("USE mysql"))
        if flushes:
            add(1)(session)
            session.flush()

    sessions, _ = hooked_sessions(db, add, engine)
    with pytest.raises(Exception, match="doesn't exist"):
        call(db, engine, "session", switch, sessions)
    with engine.connect() as connection:
        assert connection.exec_driver_sql("SELECT DATABASE()").scalar() == "sdk"


def test_the_error_of_a_session_with_listeners_says_where_to_record_it(db, engine, add):
    sessions, _ = hooked_sessions(db, add, engine)
    with sessions.begin() as session, pytest.raises(BusinessError, match="record the failure in a new transaction"):
        db.inbox.once(session, "k", lambda _: throw(BusinessError()))
    with sessions() as session:
        session.execute(sqlalchemy.text("SELECT 1"))
        with pytest.raises(BusinessError):
            db.inbox.once(session, "k", lambda _: throw(BusinessError()))
        with pytest.raises(kvonce.InvalidArgumentError, match="roll back before you record the failure"):
            session.commit()


@every_async_driver
def test_an_async_sessions_overridden_commit_cannot_run_early(db, async_engine):
    class NotifyingSession(AsyncSession):
        async def commit(self):
            await super().commit()
            jobs.append(states(db))

    async def main():
        async with NotifyingSession(async_engine) as session:
            with pytest.raises(kvonce.HandlerError, match="overrides it"):
                await db.inbox.once_async(session, "k", NotifyingSession.commit)
            await db.inbox.once_async(session, "k", lambda _: None)
            await session.commit()

    jobs = []
    asyncio.run(main())
    assert jobs == [["done"]]


@every_driver
@pytest.mark.parametrize("caller", ["session", "consumer"])
def test_a_listener_that_the_function_registers_sees_the_real_commit_or_fails_the_attempt(db, engine, add, caller):
    def apply(session):
        add(1)(session)
        sqlalchemy.event.listen(session, "after_commit", lambda _: jobs.append(db.effects()), once=True)

    jobs = []
    sessions = orm.sessionmaker(engine)
    with pytest.raises(kvonce.HandlerError, match="registered a commit listener"):
        call(db, engine, caller, apply, sessions)
    assert (states(db), jobs) == ([], [])
    sqlalchemy.event.listen(sessions, "after_commit", lambda _: None)
    call(db, engine, caller, apply, sessions)
    assert jobs == [[1]]


def test_a_listener_that_understands_savepoints_keeps_working(db, engine, add):
    def start_job(session):
        if not session.in_nested_transaction():
            jobs.append(db.effects())

    def apply(session):
        with session.begin_nested():
            add(1)(session)
        session.commit()

    jobs = []
    sessions = orm.sessionmaker(engine)
    sqlalchemy.event.listen(sessions, "after_commit", start_job)
    with sessions.begin() as session:
        db.inbox.once(session, "first", apply)
        with pytest.raises(BusinessError), session.begin_nested():  # This savepoint protects the first message.
            db.inbox.once(session, "second", lambda _: add(2)(session) and throw(BusinessError()))
    assert jobs == [[1]]


@every_driver
def test_a_failure_in_a_session_with_listeners_reaches_the_caller(db, engine, add):
    def fail_to_flush(session):
        add(9)(session)
        session.flush()

    db.execute("INSERT INTO {}_effects VALUES (9)")
    sessions, _ = hooked_sessions(db, add, engine)
    failures = {BusinessError: lambda s: add(1)(s) and throw(BusinessError()), IntegrityError: fail_to_flush}
    with sessions() as session:
        for error, fail in failures.items():
            with pytest.raises(error):
                db.inbox.once(session, "k", fail)
            session.commit()
    with pytest.raises(IntegrityError):  # Only the consumer's commit flushes.
        call(db, engine, "consumer", add(9), sessions)
    assert (states(db), db.effects()) == ([], [9])


@every_driver
def test_a_session_with_listeners_reports_that_a_failure_undoes_earlier_messages(db, engine, add):
    sessions, jobs = hooked_sessions(db, add, engine)
    with sessions() as session:
        db.inbox.once(session, "earlier", add(1))
        session.flush()
        with pytest.raises(BusinessError):
            db.inbox.once(session, "k", lambda s: add(2)(s) and throw(BusinessError()))
        with pytest.raises(kvonce.InvalidArgumentError, match="its own transaction"):
            session.commit()
        session.rollback()

        db.inbox.once(session, "earlier", add(1))
        session.flush()
        with pytest.raises(kvonce.HandlerError, match="rolled back the whole transaction"):
            db.inbox.once(session, "k", lambda s: add(object())(s) and s.flush())
        session.rollback()

        db.inbox.once(session, "k", add(3))
        session.commit()
    assert (states(db), jobs) == (["done"], [[-3, 3]])


@pytest.mark.parametrize("caller", ["session", "consumer"])
def test_an_overridden_commit_sees_the_objects_or_fails_the_attempt(db, engine, add, caller):
    class AuditedSession(orm.Session):
        def commit(self):
            if self.new:
                add(2)(self)
            super().commit()

    def commit(session):
        add(1)(session)
        with contextlib.suppress(kvonce.HandlerError):
            session.commit()

    sessions = orm.sessionmaker(engine, class_=AuditedSession)
    with pytest.raises(kvonce.HandlerError, match=r"overrides it.*flush\(\)"):
        call(db, engine, caller, commit, sessions)
    with sessions() as session:
        db.inbox.once(session, "k", add(1))
        session.commit()
    assert (states(db), db.effects()) == (["done"], [1, 2])


def test_the_unit_of_work_recipe_shows_new_objects_to_a_before_commit_listener(db, engine, add):
    def audit(session):
        if session.new:
            add(2)(session)

    def apply(connection):
        sessions = savepoint_sessions(connection)
        sqlalchemy.event.listen(sessions, "before_commit", audit)
        with sessions.begin() as session:
            add(1)(session)

    with engine.begin() as connection:
        db.inbox.once(connection, "k", apply)
    assert db.effects() == [1, 2]


@pytest.mark.parametrize("recipe", ["receiver", "ledger"])
def test_importing_a_recipe_leaves_no_connection_for_forked_workers(wallets, recipe):
    program = f"import {recipe}; print({recipe}.engine.pool.checkedin())"
    command = [sys.executable, "-c", program]
    assert subprocess.run(command, capture_output=True, text=True, timeout=120, check=True).stdout == "0\n"


def test_the_recipe_for_an_imported_factory_joins_only_the_running_call(db, wallets):
    import joining

    def receive(key, error=None):
        def apply(connection):
            with joining.joined(connection):
                wallets.credit_with_retries(joining.SessionLocal, {"wallet": 1, "cents": 5})
                if error:
                    raise error

        with wallets.engine.begin() as connection:
            db.inbox.once(connection, key, apply)

    with pytest.raises(BusinessError):
        receive("k0", BusinessError())
    assert balance(wallets) == 0
    assert joining.SessionLocal().bind is wallets.engine

    concurrently(receive, [f"k{n % 3}" for n in range(6)])
    assert balance(wallets) == 15


def test_a_passed_sessions_uncommitted_change_commits_with_the_key(db, engine, add):
    with orm.sessionmaker(engine).begin() as session:
        db.inbox.once(session, "k", lambda s: add(1)(s) and "rejected")
    assert db.effects() == [1]


@every_driver
@pytest.mark.parametrize("mode", ["conditional_savepoint", "create_savepoint"])
def test_closing_a_bound_session_without_a_commit_names_the_remedy(db, engine, mode):
    def read(_):
        with session:
            session.execute(sqlalchemy.select(1))

    with engine.connect() as connection:
        session = orm.Session(connection, join_transaction_mode=mode)
        with pytest.raises(kvonce.HandlerError, match="create_savepoint"):
            db.inbox.once(connection, "k", read)
    assert states(db) == []


def test_the_recipe_for_an_imported_factory_replaces_a_scoped_session(db, wallets):
    import joining

    scoped = orm.scoped_session(joining.SessionLocal)

    def apply(connection):
        with joining.joined(connection):
            scoped.remove()
            try:
                wallets.credit_wallet(scoped(), {"wallet": 1, "cents": 5})
            finally:
                scoped.remove()

    for key in ("k1", "k2", "k1"):
        scoped()  # The thread has a session from earlier work.
        with wallets.engine.begin() as connection:
            db.inbox.once(connection, key, apply)
    assert balance(wallets) == 10


@every_async_driver
def test_the_recipe_for_an_imported_factory_with_asyncio(db, wallets, async_engine, add):
    import joining

    sessions = async_sessionmaker(async_engine, sync_session_class=joining.JoiningSession)

    async def apply(connection):
        with joining.joined(connection.sync_connection):
            async with sessions.begin() as session:
                add(1)(session)
        assert db.effects() == []

    async def main():
        async with async_engine.begin() as connection:
            await db.inbox.once_async(connection, "k", apply)

    asyncio.run(main())
    assert db.effects() == [1]


@every_async_driver
@pytest.mark.filterwarnings("ignore::sqlalchemy.exc.SAWarning")  # As an error, it would hide the lost commit.
def test_the_recipe_for_an_imported_factory_keeps_a_background_task_out(db, wallets, async_engine, add):
    import joining

    sessions = async_sessionmaker(async_engine, sync_session_class=joining.JoiningSession)

    async def main():
        has_read, may_close = asyncio.Event(), asyncio.Event()
        tasks = []

        async def read():
            async with sessions() as session:
                await session.execute(sqlalchemy.text("SELECT 1"))
                has_read.set()
                await may_close.wait()

        async def apply(connection):
            with joining.joined(connection.sync_connection):
                async with sessions.begin() as session:
                    add(1)(session)
                tasks.append(asyncio.create_task(read()))
                await has_read.wait()

        async with async_engine.begin() as connection:
            await db.inbox.once_async(connection, "k", apply)
            may_close.set()
            await asyncio.gather(*tasks, return_exceptions=True)

    asyncio.run(main())
    assert (states(db), db.effects()) == (["done"], [1])
