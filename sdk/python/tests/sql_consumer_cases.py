"""Tests of SqlConsumer's decisions against real databases. They run beside sql_cases.py, as test_sql."""

import asyncio
import contextlib
import json
import threading
import types

import kvonce
import psycopg
import pytest
import sqlalchemy
from django.db import connections, transaction
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from test_sql import DRIVERS, Database, execute

UNUSED_SOURCE = types.SimpleNamespace(_receive=lambda _: pytest.fail("the consumer subscribed"))
every_driver = pytest.mark.parametrize("db", DRIVERS, indirect=True)
on_postgres = pytest.mark.parametrize("db", ["psycopg", "django-postgres"], indirect=True)


@pytest.fixture
def db(request):
    db = Database(getattr(request, "param", "psycopg"))
    with contextlib.ExitStack() as db.cleanup:
        yield db


def message(key="a", **fields):
    return kvonce.BrokerMessage(json.dumps({"id": key} | fields).encode())


def consumer(db, then=None, connect=None, **options):
    """Return a consumer whose handler writes a row, and then raises or calls `then`."""

    def handler(connection, _):
        db.effect(1)(connection)
        if isinstance(then, BaseException):
            raise then
        return then(connection) if then else object()  # The result need not be storable.

    connect = connect or ((lambda: connections[db._open]) if db.is_django else (lambda: db._open(False)))
    made = kvonce.SqlConsumer(db.inbox, connect, **{"key": lambda m: m.json()["id"], "handler": handler} | options)
    db.cleanup.callback(made.close)
    return made


def count(db, table="effects"):
    return db.execute(f"SELECT COUNT(*) FROM {{}}_{table}")[0][0]


@every_driver
def test_a_message_is_committed_once(db):
    worker = consumer(db)
    assert [worker.attempt(message()).status for _ in range(2)] == ["applied", "duplicate"]
    conflict = worker.attempt(message(other=1))
    assert (conflict.needs_dead_letter, conflict.headers["kvonce-code"]) == (True, "CONFLICT")
    assert count(db) == 1


@every_driver
def test_failure_counts_survive_a_restart(db):
    decisions = [consumer(db, ValueError("bad\nvalue"), max_attempts=3).attempt(message()) for _ in range(3)]
    assert [each.status for each in decisions] == ["failed", "failed", "dead_letter"]
    assert "attempts exhausted (limit 3): ValueError: bad value" in decisions[2].headers["kvonce-reason"]
    assert (count(db), count(db, "failures")) == (0, 0)
    fixed = consumer(db)
    fixed.readmit(message(other=1))
    assert fixed.attempt(message()).code == "DEAD"
    fixed.readmit(message())
    assert (fixed.attempt(message()).status, count(db)) == ("applied", 1)


@every_driver
def test_a_discarded_message_stays_rejected_and_its_correction_is_applied(db):
    consumer(db, kvonce.GiveUp("wrong amount")).attempt(message())
    db.execute("UPDATE {}_messages SET state = 'discarded', expires_at = 4000000000000")
    worker = consumer(db)
    worker.readmit(message())
    assert worker.attempt(message()).code == "DEAD"
    assert [worker.attempt(message(cents=5)).status for _ in range(2)] == ["applied", "duplicate"]
    assert (worker.attempt(message()).code, count(db)) == ("CONFLICT", 1)


@every_driver
def test_stored_keys_and_entities_follow_a_raised_retention(db):
    day = 86_400
    db.deliver("a", 1, entity="e", sequence=1)

    def deleted_after(days, inbox):
        for table in ("messages", "entities"):
            db.execute(f"UPDATE {{}}_{table} SET expires_at = expires_at - {days * day * 1000}")
        with db.connect() as connection:
            return inbox.cleanup(connection)

    assert deleted_after(0, db.new_inbox(retention=35 * day)) == 0
    job = db.new_inbox()  # It knows no retention, so it must not cancel the raise.
    assert [deleted_after(days, job) for days in (34, 2, 33, 2)] == [0, 1, 0, 1]


@pytest.mark.parametrize("db", ["pymysql"], indirect=True)
@pytest.mark.parametrize("number", [1792, 3101])
def test_an_error_of_group_replication_does_not_count(db, number):
    def fail(connection):
        execute(connection, f"SIGNAL SQLSTATE '40000' SET MYSQL_ERRNO = {number}")

    assert consumer(db, fail, max_attempts=1).attempt(message()).status == "waiting"


def test_a_key_or_an_entity_from_a_missing_field_is_dead_lettered(db):
    def missing(m):
        return str(m.json().get("order"))

    for options in ({"key": missing}, {"entity": lambda m: (missing(m), 1)}):
        assert "missing field" in consumer(db, **options).attempt(message()).headers["kvonce-reason"]
    with db.transaction() as connection, pytest.raises(kvonce.InvalidArgumentError, match="missing field") as caught:
        db.inbox.once(connection, "None", db.effect(1))
    assert (caught.value.needs_dead_letter, count(db)) == (True, 0)


@every_driver
def test_retry_later_does_not_count(db):
    wrapped = ValueError("the service failed")
    wrapped.__cause__ = kvonce.RetryLater("down")
    worker = consumer(db, wrapped, max_attempts=1, backoff=(1, 4))
    decisions = [worker.attempt(message()) for _ in range(4)]
    assert {each.status for each in decisions} == {"waiting"}
    assert decisions[0].delay <= 1 < 2 <= decisions[3].delay <= 4
    assert count(db) == 0


@every_driver
def test_give_up_dead_letters_at_once(db):
    assert consumer(db, kvonce.GiveUp("no")).attempt(message()).code == "DEAD"
    assert (consumer(db).attempt(message()).code, count(db)) == ("DEAD", 0)


@pytest.mark.parametrize("body", [b'{"id": ""}', b'{"id": null}', b'{"id": 1.5}', b'{"id": true}', b"{}", b"\xff"])
def test_a_message_without_a_key_is_dead_lettered(db, body):
    assert consumer(db).attempt(kvonce.BrokerMessage(body)).headers["kvonce-code"] == "INVALID_ARGUMENT"


def test_once_tells_a_hand_written_loop_to_dead_letter(db):
    def give_up(_):
        raise kvonce.GiveUp

    with db.transaction() as connection:
        with pytest.raises(kvonce.InvalidArgumentError) as keyless:
            db.inbox.once(connection, "", db.effect(1))
        with pytest.raises(kvonce.InvalidArgumentError) as mistake:
            db.inbox.once(connection, "a", db.effect(1), entity="e")
        with pytest.raises(kvonce.GiveUp) as rejected:
            db.inbox.once(connection, "a", give_up)
    assert (keyless.value.action, keyless.value.needs_dead_letter) == ("retry", True)
    assert (mistake.value.needs_dead_letter, rejected.value.needs_dead_letter) == (False, True)


def test_a_nested_give_up_is_an_ordinary_failure(db):
    def give_up(_):
        raise kvonce.GiveUp

    assert (
        consumer(db, lambda connection: db.inbox.once(connection, "b", give_up)).attempt(message()).status == "failed"
    )


def test_a_handler_that_commits_makes_its_message_uncertain(db):
    def commit_and_fail(connection):
        execute(connection, "COMMIT")
        raise ValueError

    worker = consumer(db, commit_and_fail, max_attempts=1)
    assert worker.attempt(message()).retry
    uncertain = worker.attempt(message())
    assert (uncertain.needs_dead_letter, uncertain.code, uncertain.error.action) == (True, "UNCERTAIN", "retry")
    assert count(db) == 1
    with pytest.raises(kvonce.InvalidArgumentError, match="must not commit"):
        [worker.attempt(message(key)) for key in "bbcc"]
    with pytest.raises(kvonce.InvalidArgumentError, match="must not commit"):
        worker.attempt(message("d"))
    assert count(db) == 3


def test_scattered_rollbacks_do_not_stop_the_consumer(db):
    worker = consumer(db, handler=lambda connection, m: m.json()["id"].startswith("bad") and connection.rollback())
    for key in ("bad1", "a", "bad2", "b", "bad3", "c"):
        worker.attempt(message(key))
    assert [worker.attempt(message(f"bad{n}")).code for n in (1, 2, 3)] == ["UNCERTAIN"] * 3
    assert worker.attempt(message("d")).status == "applied"


@pytest.mark.parametrize("kind", ["psycopg", "session"])
def test_a_transaction_block_after_a_handlers_rollback_does_not_run_again(db, kind):
    engine, insert = sqlalchemy.create_engine("postgresql+psycopg://"), f"INSERT INTO {db.prefix}_effects VALUES (1)"
    db.cleanup.callback(engine.dispose)

    def handler(owner, _):
        owner.rollback()
        with owner.transaction() if kind == "psycopg" else owner.begin():
            owner.execute(insert if kind == "psycopg" else sqlalchemy.text(insert))

    worker = consumer(db, connect=orm.sessionmaker(engine) if kind == "session" else None, handler=handler)
    codes = [worker.attempt(message()).code for _ in range(3)]
    assert count(db) <= 1, codes


@pytest.mark.parametrize("db", ["psycopg2", "sqlite3"], indirect=True)
def test_a_handler_that_commits_after_its_own_rollback_does_not_run_again(db):
    worker = consumer(db, lambda connection: (connection.rollback(), db.effect(2)(connection), connection.commit()))
    assert ([worker.attempt(message()).code for _ in range(2)], count(db)) == (["HANDLER_FAILED", "UNCERTAIN"], 1)
    failing = consumer(db, lambda connection: (connection.rollback(), 1 / 0))
    assert [failing.attempt(message("b")).status for _ in range(2)] == ["failed", "failed"]


@pytest.mark.parametrize("db", ["psycopg", "pymysql"], indirect=True)
def test_a_handlers_commit_waits_for_the_consumers(db):
    failing = consumer(db, lambda connection: (connection.commit(), 1 / 0))
    assert (failing.attempt(message()).status, count(db)) == ("failed", 0)
    assert (consumer(db, lambda connection: connection.commit()).attempt(message()).status, count(db)) == ("applied", 1)


@pytest.mark.parametrize("db", ["psycopg", "pymysql"], indirect=True)
def test_the_first_failure_after_a_handlers_commit_names_the_outbox(db, caplog):
    def handler(connection, m):
        if "commit" in m.json()["id"]:
            connection.commit()
        assert "fail" not in m.json()["id"]

    worker = consumer(db, handler=handler)
    assert [worker.attempt(message(key)).status for key in ("commit", "fail")] == ["applied", "failed"]
    assert "through the outbox" not in caplog.text
    assert [worker.attempt(message("commit and fail")).status for _ in range(2)] == ["failed", "failed"]
    assert caplog.text.count("through the outbox") == 1


def test_an_outage_does_not_count(db, caplog):
    down = consumer(db, connect=lambda: psycopg.connect(host="/nonexistent"), max_attempts=1)
    assert {down.attempt(message()).status for _ in range(30)} == {"waiting"}
    assert caplog.text.count("is waiting") == 1


@on_postgres
def test_a_message_that_always_loses_its_connection_reaches_its_limit(db):
    worker = consumer(db, lambda c: execute(c, "SELECT pg_terminate_backend(pg_backend_pid())"), max_attempts=1)
    assert [worker.attempt(message()).status for _ in range(11)] == ["waiting"] * 10 + ["dead_letter"]


@on_postgres
def test_an_outage_of_a_citus_node_does_not_count(db):
    outage = "DO $$ BEGIN RAISE connection_failure USING MESSAGE = 'connection marked as essential'; END $$"

    def wrapped(connection, layers=2):
        try:
            return wrapped(connection, layers - 1) if layers else execute(connection, outage)
        except Exception as error:
            raise RuntimeError("cannot store the order") from error

    worker = consumer(db, wrapped, max_attempts=1)
    assert {worker.attempt(message()).status for _ in range(12)} == {"waiting"}


@on_postgres
@pytest.mark.parametrize("statement", ["SELECT 1", "SELECT 1 / 0", "SELECT CAST('{}' AS integer)"])
def test_the_text_of_a_citus_outage_in_another_error_counts(db, statement):
    text = "connection marked as essential"

    def handler(connection):
        try:
            execute(connection, statement.format(text))
        finally:
            raise ValueError(f"cannot store the alert: {text}")

    assert consumer(db, handler).attempt(message()).status == "failed"


@on_postgres
def test_a_failed_commit_is_a_failure(db):
    db.execute("ALTER TABLE {}_effects ADD UNIQUE (n) DEFERRABLE INITIALLY DEFERRED")
    assert (consumer(db, db.effect(1)).attempt(message()).status, count(db)) == ("failed", 0)


def test_a_stale_message_is_acknowledged(db):
    worker = consumer(db, entity=lambda m: (42, m.json()["version"]))
    assert worker.attempt(message("a", version=2)).status == "applied"
    stale = worker.attempt(message("b", version=1))
    assert (stale.status, stale.retry, stale.needs_dead_letter, count(db)) == ("stale", False, False, 1)


@pytest.mark.parametrize("db", ["psycopg", "psycopg2", "pymysql", "sqlite3"], indirect=True)
@pytest.mark.parametrize("lent", [False, True])
def test_a_connection_can_have_autocommit_or_come_from_a_pool(db, lent):
    entered = []
    options = {
        "connect": (lambda: db.connect(autocommit=True)) if lent else (lambda: db._open(True)),
        "context": lambda: contextlib.nullcontext(entered.append(1)),
    }
    failing = consumer(db, lambda connection: (connection.rollback(), db.effect(2)(connection)), **options)
    assert (failing.attempt(message("b")).retry, count(db)) == (True, 0)
    assert (consumer(db, **options).attempt(message()).status, count(db), len(entered)) == ("applied", 1, 3)


def test_a_pool_does_not_keep_a_connection_to_a_former_primary(db):
    engine = sqlalchemy.create_engine("postgresql+psycopg://")
    db.cleanup.callback(engine.dispose)
    with engine.begin() as connection:
        connection.exec_driver_sql("SET default_transaction_read_only = on")
    worker = consumer(db, connect=orm.sessionmaker(engine), handler=lambda *_: None)
    assert [worker.attempt(message()).status for _ in range(2)] == ["waiting", "applied"]


def test_a_shared_connection_is_rejected(db):
    with db.connect() as shared:
        worker = consumer(db, lambda _: worker.attempt(message("b")), connect=lambda: shared)
        with pytest.raises(kvonce.InvalidArgumentError, match="new connection"):
            [worker.attempt(message()) for _ in range(2)]
    assert count(db) == 0


@every_driver
def test_expired_rows_are_deleted(db):
    worker = consumer(db)
    worker.attempt(message())
    db.execute("UPDATE {}_messages SET expires_at = 1")
    worker._clean()
    assert count(db, "messages") == 0


def test_configuration_errors_are_raised(db):
    with pytest.raises(kvonce.InvalidArgumentError, match="takes its connection"):
        consumer(db, handler=lambda message: None)
    with pytest.raises(kvonce.InvalidArgumentError, match="does not exist"):
        consumer(db, connect=lambda: psycopg.connect(dbname="missing")).run(UNUSED_SOURCE, threading.Event())
    with pytest.raises(kvonce.InvalidArgumentError, match="KeyError"):
        consumer(db, connect=lambda: {}["DATABASE_URL"]).attempt(message())
    with pytest.raises(kvonce.InvalidArgumentError, match="entity must be a function"):
        consumer(db, entity="account")
    db.inbox = db.new_inbox(table_prefix="missing")
    with pytest.raises(kvonce.InvalidArgumentError, match="create the tables"):
        consumer(db).run(UNUSED_SOURCE, threading.Event())


@pytest.mark.parametrize("db", ["django-postgres"], indirect=True)
def test_a_consumer_does_not_join_a_django_transaction(db):
    with transaction.atomic(), pytest.raises(kvonce.InvalidArgumentError, match="Django transaction"):
        consumer(db).attempt(message())


@pytest.mark.parametrize("kind", ["session", "connection"])
def test_sqlalchemy(db, kind, caplog):
    engine = sqlalchemy.create_engine("postgresql+psycopg://")
    db.cleanup.callback(engine.dispose)

    def handler(owner, m):
        owner.execute(sqlalchemy.text(f"INSERT INTO {db.prefix}_effects VALUES (1)"))
        owner.commit()
        assert m.json()["n"]

    worker = consumer(db, connect=orm.sessionmaker(engine) if kind == "session" else engine.connect, handler=handler)
    statuses = [worker.attempt(each).status for each in (message(n=1), message("b", n=0), message(n=1))]
    assert (statuses, count(db), engine.pool.checkedout()) == (["applied", "failed", "duplicate"], 1, 0)
    assert "through the outbox" in caplog.text


def test_a_sessions_commit_still_expires_its_objects(db):
    engine, seen = sqlalchemy.create_engine("postgresql+psycopg://"), []
    db.cleanup.callback(engine.dispose)
    db.execute("CREATE TABLE {}_accounts (id integer PRIMARY KEY, cents integer)")

    class Account(orm.declarative_base()):
        __tablename__ = f"{db.prefix}_accounts"
        id = sqlalchemy.Column(sqlalchemy.Integer, primary_key=True)
        cents = sqlalchemy.Column(sqlalchemy.Integer)

    def handler(session, _):
        session.add(account := Account(id=1, cents=0))
        session.commit()
        session.execute(sqlalchemy.text(f"UPDATE {db.prefix}_accounts SET cents = 100"))
        session.commit()
        seen.append(account.cents)

    assert consumer(db, connect=orm.sessionmaker(engine), handler=handler).attempt(message()).status == "applied"
    assert seen == [100]


def test_a_handler_that_awaits_a_cancelled_task_fails(db):
    async def handler(*_):
        (task := asyncio.create_task(asyncio.sleep(60))).cancel()
        await task

    async def main():
        worker = kvonce.SqlConsumer(db.inbox, psycopg.AsyncConnection.connect, key=lambda _: "a", handler=handler)
        decision = await worker.attempt_async(message())
        await worker.close_async()
        return decision.status

    assert asyncio.run(main()) == "failed"


@pytest.mark.parametrize("kind", ["asyncpg", "psycopg"])
def test_asyncio(db, kind):
    async def handler(owner, m):
        statement = f"INSERT INTO {db.prefix}_effects VALUES (1 / {m.json()['n']})"
        await owner.execute(statement if kind == "psycopg" else sqlalchemy.text(statement))

    async def main():
        engine = create_async_engine("postgresql+asyncpg://")
        connect = psycopg.AsyncConnection.connect if kind == "psycopg" else async_sessionmaker(engine)
        worker = kvonce.SqlConsumer(db.inbox, connect, key=lambda m: m.json()["id"], handler=handler, max_attempts=1)
        with pytest.raises(kvonce.InvalidArgumentError, match="_async"):
            worker.attempt(message())
        decisions = await asyncio.gather(*map(worker.attempt_async, [message(n=1), message("b", n=0), message(n=1)]))
        await worker.close_async()
        await engine.dispose()
        return sorted(each.status for each in decisions)

    assert (asyncio.run(main()), count(db)) == (["applied", "dead_letter", "duplicate"], 1)
