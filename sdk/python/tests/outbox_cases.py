"""Tests of the SQL outbox against real databases. TestSQLOutbox in sdk/conformance starts them and runs this file.

PGHOST and PGUSER locate PostgreSQL, KVONCE_TEST_MYSQL is MariaDB's socket, and KVONCE_TEST_EVENTS is the
file of valid and invalid events that all languages share.
"""

import asyncio
import itertools
import json
import os
import sqlite3
import sys
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager, nullcontext
from pathlib import Path

import django.db.transaction
import httpx
import kvonce
import psycopg
import psycopg.rows
import psycopg2
import pymysql
import pytest
import sqlalchemy
from django.conf import settings
from django.db import models
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

MYSQL = {"unix_socket": os.environ["KVONCE_TEST_MYSQL"], "user": "root", "database": "sdk"}
with pymysql.connect(**MYSQL | {"database": None}) as administrator:
    administrator.query("CREATE DATABASE sdk")
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres"}})
django.setup()
engine = sqlalchemy.create_engine("postgresql+psycopg://")
prefixes = (f"py{n}" for n in itertools.count())


def open_sqlite():
    connection = sqlite3.connect("outbox.db", timeout=60)
    connection.execute("PRAGMA synchronous = OFF")
    return connection


DRIVERS = {
    "postgres": psycopg.connect,
    "mysql": lambda: pymysql.connect(**MYSQL),
    "sqlite": open_sqlite,
    "postgres psycopg2": lambda: psycopg2.connect(""),
    "postgres dict": lambda: psycopg.connect(row_factory=psycopg.rows.dict_row),
    "postgres django": lambda: django.db.connection,
    "postgres sqlalchemy": engine.connect,
    "mysql latin1": lambda: pymysql.connect(**MYSQL, charset="latin1"),
}


class Database:
    def __init__(self, driver):
        self.dialect, self.connect, self.prefix = driver.split()[0], DRIVERS[driver], next(prefixes)
        self.outbox = kvonce.SqlOutbox(self.dialect, "événements", table_prefix=self.prefix)
        with closing(self.connect()) as connection:
            self.outbox.create_schema(connection)

    @contextmanager
    def transaction(self):
        with closing(self.connect()) as connection:
            if connection is django.db.connection:
                with django.db.transaction.atomic():
                    yield connection
                return
            if self.dialect == "sqlite":
                connection.execute("BEGIN IMMEDIATE")
            yield connection
            connection.commit()

    def execute(self, statement):
        with self.transaction() as connection, closing(connection.cursor()) as cursor:
            cursor.execute(statement.format(self.prefix))
            return [row[0] for row in cursor.fetchall()] if cursor.description else None

    def add(self, *keys):
        """A key's first letter is its order key."""
        with self.transaction() as connection:
            for key in keys:
                self.outbox.add(connection, key=key, topic="t", order_key=key[0])

    def status(self):
        with closing(self.connect()) as connection:
            return self.outbox.status(connection)

    def drain(self):
        eventually(lambda: self.status().events == 0)

    @contextmanager
    def relay(self, publish, connect=None, **options):
        stop = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            relay = pool.submit(self.outbox.relay, connect or self.connect, publish, stop, **options)
            try:
                yield
            finally:
                stop.set()
                relay.result(60)


@pytest.fixture(params=["postgres", "mysql", "sqlite"])
def db(request):
    yield Database(request.param)
    engine.dispose()


def only(*drivers):
    return pytest.mark.parametrize("db", drivers, indirect=True)


def eventually(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.03)


def invalid(match):
    return pytest.raises(kvonce.InvalidArgumentError, match=match)


def first_deliveries(events):
    return list(dict.fromkeys(event.key for event in events))


@only(*DRIVERS)
def test_exactly_the_valid_committed_events_arrive_unchanged(db):
    with invalid("topic"), db.transaction() as connection:
        db.outbox.add(connection, key="rolled back", topic="t")
        db.outbox.add(connection, key="k", topic=None)
    expected, sent = [], []
    with db.transaction() as connection:
        for case in json.loads(Path(os.environ["KVONCE_TEST_EVENTS"]).read_bytes()):
            event = {name: case.get(name) for name in ("key", "topic", "order_key")}
            event.update(headers=case.get("headers", {}), body=(bytes(range(256)) * 1000)[: case.get("body_bytes", 0)])
            if "error" in case:
                with invalid(case["error"]):
                    db.outbox.add(connection, **event)
            else:
                db.outbox.add(connection, **event)
                event["headers"] = {k: v for k, v in event["headers"].items() if k not in case.get("dropped", ())}
                expected.append(kvonce.OutboxEvent(**event))
    assert (db.status().events, db.status().failing) == (len(expected), 0)
    with db.relay(sent.append, concurrency=1):
        db.drain()
    assert sorted(sent, key=repr) == sorted(expected, key=repr)


def test_add_needs_a_transaction(db):
    with closing(kvonce._outbox.database._with_autocommit(db.connect())) as autocommitting:
        for connection in (autocommitting, django.db.connection):
            with invalid("not in a transaction"):
                db.outbox.add(connection, key="k", topic="t")
    django.db.connection.close()
    assert db.status().events == 0


@only("postgres")
def test_a_session_writes_its_rows_before_the_event(db):
    class Account(orm.declarative_base()):
        __tablename__ = "accounts"
        id = sqlalchemy.Column(sqlalchemy.Integer, primary_key=True)

    Account.metadata.create_all(engine)
    sqlalchemy.event.listen(Account, "after_insert", lambda _, c, __: db.outbox.add(c, key="row", topic="t"))
    with orm.Session(engine) as session, session.begin():
        session.add(Account(id=1))
        db.outbox.add(session, key="event", topic="t")
    assert db.execute("SELECT event_key FROM {}_events ORDER BY id") == ["row", "event"]


def create_orders(db):
    class Order(orm.declarative_base()):
        __tablename__ = f"{db.prefix}_orders"
        id = sqlalchemy.Column(sqlalchemy.Integer, primary_key=True)
        state = sqlalchemy.Column(sqlalchemy.String(20), nullable=False)

    Order.metadata.create_all(engine)
    db.execute("INSERT INTO {}_orders VALUES (1, 'new')")
    return Order


def announce_changes(db, session):
    @sqlalchemy.event.listens_for(session, "before_flush")
    def announce(session, *_):
        for order in (*session.new, *session.dirty):
            db.outbox.add(session, key=str(order.state), topic="t", order_key="order")


def stored_keys(db):
    return db.execute("SELECT event_key FROM {}_events ORDER BY id")


@only("postgres")
@pytest.mark.parametrize("style", ["blocking", "nested", "asyncpg"])
@pytest.mark.parametrize("hook", ["before_flush", "before_update", "before_insert", "after_flush", "before_commit"])
def test_a_listeners_event_follows_the_row_lock(db, hook, style):
    def change(session):
        def add(owner):
            db.outbox.add(owner, key="second", topic="t", order_key="order")

        if hook in ("before_update", "before_insert"):
            sqlalchemy.event.listen(order, hook, lambda _, connection, __: add(connection), once=True)
        else:
            sqlalchemy.event.listen(session, hook, lambda *_: add(session), once=True)
        with session.begin(), session.begin_nested() if style == "nested" else nullcontext():
            session.get(order, 1).state = "second"
            session.add(order(id=2, state="new"))

    async def change_async():
        url = engine.url.set(drivername="postgresql+asyncpg")
        async with AsyncSession(create_async_engine(url, poolclass=sqlalchemy.NullPool)) as session:
            await session.run_sync(change)

    order = create_orders(db)
    with ThreadPoolExecutor(1) as pool, db.transaction() as first:
        first.execute(f"UPDATE {db.prefix}_orders SET state = 'first'")
        second = pool.submit(lambda: asyncio.run(change_async()) if style == "asyncpg" else change(orm.Session(engine)))
        eventually(lambda: second.done() or db.execute("SELECT 1 FROM pg_locks WHERE NOT granted"))
        db.outbox.add(first, key="first", topic="t", order_key="order")
    second.result()
    assert stored_keys(db) == ["first", "second"]


@only("postgres")
def test_a_listeners_event_shares_the_fate_of_its_transaction(db):
    order = create_orders(db)
    with engine.connect() as connection, orm.Session(connection) as session:
        announce_changes(db, session)
        session.add(order(id=1, state="failed flush"))
        with pytest.raises(sqlalchemy.exc.IntegrityError):
            session.flush()
        session.rollback()
        session.add(order(id=2, state="rolled back"))
        session.flush()
        session.rollback()
        session.add(order(id=3, state="before"))
        with pytest.raises(sqlalchemy.exc.IntegrityError), session.begin_nested():
            session.add(order(id=1, state="failed savepoint"))
        session.add(order(id=4, state="after"))
        db.outbox.add(session, key="direct", topic="t", order_key="order")
        session.commit()
    assert stored_keys(db) == ["before", "after", "direct"]


@only("postgres")
def test_a_listeners_event_is_undone_by_a_savepoint_in_plain_sql(db):
    def listener(*_):
        for key in ("kept", "undone"):
            session.execute(sqlalchemy.text("savepoint own"))
            db.outbox.add(session, key=key, topic="t", order_key="order")
        session.execute(sqlalchemy.text("rollback to own"))

    order = create_orders(db)
    with orm.Session(engine) as session, session.begin():
        sqlalchemy.event.listen(session, "before_flush", listener, once=True)
        session.add(order(id=2, state="new"))
    assert stored_keys(db) == ["kept"]


@only("sqlite")
@pytest.mark.parametrize(
    ("column", "value", "bodies"),
    [
        ("body", "42", [b"42"]),
        ("body", "CAST(x'ff' AS TEXT)", [b"\xff"]),
        ("topic", "CAST(x'ff' AS TEXT)", [b""]),
        ("headers", "CAST(x'ff' AS TEXT)", []),
    ],
)
def test_a_value_of_the_wrong_type_affects_only_its_event(db, column, value, bodies):
    sent = []
    db.add("a", "b", "c")
    db.execute(f"UPDATE {{}}_events SET {column} = {value} WHERE event_key = 'b'")
    with db.relay(sent.append):
        eventually(lambda: db.status().events == 1 - len(bodies))
    assert {event.key for event in sent} >= {"a", "c"}
    assert [event.body for event in sent if event.key == "b"] == bodies


@only("postgres")
def test_a_flush_that_writes_nothing_keeps_its_events(db):
    order = create_orders(db)
    with orm.Session(engine) as session:
        announce_changes(db, session)
        sqlalchemy.event.listen(session, "before_flush", lambda *_: session.expunge_all())
        session.add(order(id=2, state="before a savepoint"))
        savepoint = session.begin_nested()
        session.add(order(id=3, state="rolled back"))
        session.flush()
        savepoint.rollback()
        session.add(order(id=4, state="before an add"))
        db.outbox.add(session, key="direct", topic="t", order_key="order")
        session.add(order(id=5, state="in the commit"))
        session.commit()
    assert stored_keys(db) == ["before a savepoint", "before an add", "direct", "in the commit"]


@only("postgres")
@pytest.mark.parametrize("writes", [True, False])
def test_a_listeners_rejected_event_prevents_the_commit(db, writes):
    order = create_orders(db)
    db.execute("ALTER TABLE {}_events ADD CHECK (event_key <> 'rejected')")
    with orm.Session(engine) as session:
        session.execute(sqlalchemy.delete(order))
        announce_changes(db, session)
        sqlalchemy.event.listen(session, "before_flush", lambda *_: writes or session.expunge_all())
        session.add(order(id=2, state="rejected"))
        with pytest.raises(sqlalchemy.exc.IntegrityError):
            session.commit()
    with engine.connect() as connection:
        assert connection.scalars(sqlalchemy.select(order.state)).all() == ["new"]


@only("postgres django")
@pytest.mark.parametrize(
    ("signal", "order_key", "warnings"),
    [("pre_save", "a", 1), ("pre_delete", "a", 1), ("pre_save", None, 0), ("post_save", "a", 0)],
)
def test_an_ordered_event_before_djangos_write_is_reported(db, caplog, signal, order_key, warnings):
    def announce(**_):
        db.outbox.add(django.db.connection, key="k", topic="t", order_key=order_key)

    model = type("Order", (models.Model,), {"__module__": __name__, "Meta": type("Meta", (), {"app_label": db.prefix})})
    db.execute("CREATE TABLE {}_order (id serial PRIMARY KEY)")
    getattr(models.signals, signal).connect(announce, model)
    with db.transaction():
        for _ in range(2):
            model.objects.create().delete()
    assert caplog.text.count("post_save") == warnings
    assert db.status().events == 2


def test_a_failing_or_hanging_event_blocks_only_its_key(db, caplog):
    def publish(event):
        if event.key == "a1" and not repaired.is_set():
            raise OSError("refused \0 \ud800 100%")
        if event.key == "b1":
            repaired.wait(60)
        sent.append(event)

    sent, repaired = [], threading.Event()
    db.add("a1", "a2", "b1", "b2", "c1")
    with db.relay(publish):
        eventually(lambda: db.status().failing)
        db.add("a3", "b3", "c2")
        eventually(lambda: db.status().events <= 6)
        assert first_deliveries(sent) == ["c1", "c2"]
        repaired.set()
        db.drain()
    assert sorted(first_deliveries(sent), key=lambda key: key[0]) == ["a1", "a2", "a3", "b1", "b2", "b3", "c1", "c2"]
    assert "OSError: refused" in caplog.text
    assert not any(db.execute("SELECT owner FROM {}_relays"))


@only("sqlite")
def test_unconfirmed_events_are_kept_and_reported(db, caplog):
    publishers = [Future, lambda: asyncio.sleep(0), lambda: (yield), bool, lambda: httpx.Response(500), sys.exit]
    db.add(*"012345")
    db.execute("UPDATE {}_events SET created_at = created_at - 60000")
    with db.relay(lambda event: publishers[int(event.key)]()):
        eventually(lambda: (status := db.status()).failing == status.events)
    assert db.status().events == 6
    assert db.status().oldest_age >= 60
    assert "is behind" in caplog.text


@only("postgres")
def test_a_relay_that_only_fails_is_replaced(db, monkeypatch):
    monkeypatch.setattr(kvonce._outbox.relay, "_OFFER_SECONDS", 0)
    sent = []
    db.add("a1")
    with db.relay(lambda _: 1 / 0):
        eventually(lambda: db.status().failing)
        with db.relay(sent.append):
            db.drain()
    assert first_deliveries(sent) == ["a1"]


@only("postgres")
def test_nothing_is_sent_before_the_standby_has_it(db, monkeypatch):
    def require_standby(name):
        with psycopg.connect(autocommit=True) as connection:
            connection.execute(f"ALTER SYSTEM SET synchronous_standby_names = '{name}'")
            connection.execute("SELECT pg_reload_conf()")

    def is_waiting(query):
        return db.execute(f"SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE '{query}'")

    def write_until_released():
        with psycopg.connect(autocommit=True, options="-c synchronous_commit=on") as connection:
            while not released.wait(0.01):
                connection.execute("CREATE TABLE probe (); DROP TABLE probe")

    monkeypatch.setenv("PGOPTIONS", "-c synchronous_commit=off")  # Only the relay's read overrides this.
    sent, released = [], threading.Event()
    with db.relay(sent.append), ThreadPoolExecutor(1) as pool:
        require_standby("absent")
        try:
            pool.submit(write_until_released)
            eventually(lambda: is_waiting("CREATE%"))  # The server applies the setting asynchronously.
            db.add("a1")
            eventually(lambda: sent or is_waiting("COMMIT"))
            assert not sent
        finally:
            released.set()
            require_standby("")
        db.drain()


@only("mysql")
def test_a_hung_connection_is_replaced(db, monkeypatch, caplog):
    def connect():
        connection = db.connect()
        if next(attempts) == 0:
            connection.query("SELECT GET_LOCK('hang', 600)")
        return connection

    monkeypatch.setattr(kvonce._outbox.database, "_TIMEOUT_SECONDS", 0.5)
    attempts = itertools.count()
    db.add("a1")
    with db.connect() as holder:
        holder.query("SELECT GET_LOCK('hang', 600)")
        with db.relay(lambda _: None, connect):
            db.drain()
    assert "no response" in caplog.text


def test_a_relay_ends_when_a_table_is_missing(db):
    db.add("a1")
    with invalid(f"{db.prefix}_events"):
        db.outbox.relay(db.connect, lambda _: db.execute("DROP TABLE {}_events"))


@only("postgres")
def test_invalid_relay_arguments(db):
    for arguments in ({"publish": asyncio.sleep}, {"connect": orm.Session}, {"concurrency": 0}, {"poll_interval": 50}):
        with invalid(f"{next(iter(arguments))} must"):
            db.outbox.relay(**{"connect": db.connect, "publish": print} | arguments)
    for destination in ("é" * 101, "a\nb", " a", 5):
        with invalid("destination"):
            db.outbox.relay(db.connect, print, destination=destination)


@only(*DRIVERS)
def test_every_driver_pages_through_keys_in_order(db):
    keys, sent = [f"{chr(0x3B1 + n % 25)}{n}" for n in range(450)], []
    db.add(*keys)
    with db.relay(sent.append):
        db.drain()
    assert sorted(first_deliveries(sent), key=lambda key: key[0]) == sorted(keys, key=lambda key: key[0])


@only("sqlite")
def test_only_the_publishers_own_give_up_parks(db):
    def publish(event):
        error = kvonce.GiveUp("no")
        if event.key == "b1":
            kvonce._nesting.mark_handled(error)  # as when it comes out of once()
        raise error

    db.add("a1", "b1")
    with db.relay(publish):
        eventually(lambda: all(db.execute("SELECT failures FROM {}_events")))
    assert db.execute("SELECT outbox FROM {}_events ORDER BY id") == ["événements/parked", "événements"]
    assert kvonce.OutboxAttempt.current() == kvonce.OutboxAttempt(0, 0)


@only("sqlite")
def test_a_late_confirmation_does_not_continue_its_batch(db):
    def publish(event):
        sent.append(event.key)
        if len(sent) > 1:
            raise OSError("refused")
        eventually(lambda: db.status().failing)

    sent = []
    db.add("a1", "a2")
    with db.relay(publish, publish_timeout=0.1):
        eventually(lambda: len(sent) > 2)
    assert set(sent) == {"a1"}


@only("sqlite")
def test_a_hung_attempt_is_repeated(db):
    attempts, ended = itertools.count(), threading.Event()
    db.add("a1", "a2")
    with db.relay(lambda _: next(attempts) or ended.wait(), concurrency=1, publish_timeout=0.1):
        db.drain()
        ended.set()


@only("postgres")
def test_an_error_that_the_database_cannot_encode_is_recorded(db):
    db.execute("ALTER TABLE {}_events ADD CHECK (convert_to(last_error, 'LATIN1') <> '')")
    db.add("a1")
    with db.relay(lambda _: int("€")):
        eventually(lambda: db.status().failing)


@only("postgres")
def test_a_late_add_does_not_join_the_next_transaction(db):
    async def add_late():
        async with AsyncSession(create_async_engine(engine.url, poolclass=sqlalchemy.NullPool)) as session:
            await session.begin()
            adding = db.outbox.add_async(session, key="k", topic="t")
            await session.rollback()
            with invalid("transaction ended"):
                await adding
            await session.commit()

    asyncio.run(add_late())
    assert db.status().events == 0


@only("postgres")
def test_a_publisher_thread_does_not_keep_its_django_connection(db):
    used = []
    db.add("a1")
    with db.relay(lambda _: used.append(django.db.connection.cursor().connection)):
        db.drain()
    assert used[0].closed
