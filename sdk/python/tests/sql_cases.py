"""Tests of the SQL inbox against real databases. TestSQLInbox in sdk/conformance starts them and runs this file.

PGHOST and PGUSER locate PostgreSQL, and KVONCE_TEST_MYSQL is MariaDB's socket. The working directory
holds the Django application "payments", the SQLAlchemy samples and Alembic's files from the guide.
"""

import contextlib
import importlib
import itertools
import json
import os
import runpy
import sqlite3
import subprocess
import sys
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

import django
import httpx
import kvonce
import psycopg
import psycopg.rows
import psycopg2
import pymysql
import pytest
import sqlalchemy
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from alembic.operations import Operations
from django.conf import settings
from django.core.management import call_command
from django.db import connections, transaction
from django.http import HttpResponse
from django.test import Client
from sqlalchemy import orm

MYSQL = {"unix_socket": os.environ["KVONCE_TEST_MYSQL"], "user": "root", "database": "sdk"}
with pymysql.connect(**MYSQL | {"database": None}) as administrator:
    administrator.query("CREATE DATABASE sdk")
DATABASES = {
    "default": {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres"},
    "mysql": {"ENGINE": "django.db.backends.mysql", "OPTIONS": MYSQL},
    "sqlite": {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": "django.db",
        "OPTIONS": {"transaction_mode": "IMMEDIATE", "timeout": 60, "init_command": "PRAGMA synchronous = OFF"},
    },
}
settings.configure(
    DATABASES=DATABASES,
    INSTALLED_APPS=["payments"],
    ROOT_URLCONF="payments.urls",
    ALLOWED_HOSTS=["*"],
    SECRET_KEY="test",
    DEFAULT_AUTO_FIELD="django.db.models.AutoField",
    DEBUG=True,  # Django then formats every statement with its parameters.
)
pymysql.install_as_MySQLdb()
django.setup()
prefixes = (f"py{n}" for n in itertools.count())


def open_sqlite(autocommit):
    connection = sqlite3.connect("inbox.db", timeout=60, isolation_level=None if autocommit else "")
    connection.execute("PRAGMA synchronous = OFF")
    return connection


def open_psycopg2(autocommit):
    connection = psycopg2.connect("")
    connection.autocommit = autocommit
    return connection


DRIVERS = {
    "psycopg": ("postgres", lambda autocommit: psycopg.connect(autocommit=autocommit)),
    "psycopg2": ("postgres", open_psycopg2),
    "pymysql": ("mysql", lambda autocommit: pymysql.connect(**MYSQL, autocommit=autocommit)),
    "sqlite3": ("sqlite", open_sqlite),
    "django-postgres": ("postgres", "default"),
    "django-mysql": ("mysql", "mysql"),
    "django-sqlite": ("sqlite", "sqlite"),
}


def execute(connection, statement):
    with contextlib.closing(connection.cursor()) as cursor:
        cursor.execute(statement)
        return [tuple(row) for row in cursor.fetchall()] if cursor.description else None


class Database:
    """A driver, with an inbox and a table of effects."""

    def __init__(self, driver):
        self.driver = driver
        self.dialect, self._open = DRIVERS[driver]
        self.is_django = isinstance(self._open, str)
        self.prefix = next(prefixes)
        self.inbox = self.new_inbox()
        with self.connect() as connection:
            self.inbox.create_schema(connection)
        self.execute("CREATE TABLE {}_effects (n integer)")

    def new_inbox(self, consumer="payments", **options):
        return kvonce.SqlInbox(self.dialect, consumer, **{"table_prefix": self.prefix} | options)

    def connect(self, autocommit=False):
        return contextlib.nullcontext(connections[self._open]) if self.is_django else self._closing(autocommit)

    def _closing(self, autocommit):
        return contextlib.closing(self._open(autocommit))

    @contextlib.contextmanager
    def transaction(self):
        with self.connect() as connection:
            if self.is_django:
                with transaction.atomic(using=self._open):
                    yield connection
                return
            if self.dialect == "sqlite":
                execute(connection, "BEGIN IMMEDIATE")
            yield connection
            connection.commit()

    def execute(self, statement):
        with self.connect(autocommit=True) as connection:
            return execute(connection, statement.format(self.prefix))

    def effect(self, n):
        def apply(connection):
            execute(connection, f"INSERT INTO {self.prefix}_effects VALUES ({n})")
            return n

        return apply

    def effects(self):
        return [n for (n,) in self.execute("SELECT n FROM {}_effects ORDER BY n")]

    def deliver(self, key, n, inbox=None, **message):
        with self.transaction() as connection:
            return (inbox or self.inbox).once(connection, key, self.effect(n), **message)


@pytest.fixture(scope="module", params=DRIVERS)
def tables(request):
    return Database(request.param)


@pytest.fixture
def db(tables):
    for table in ("messages", "entities", "failures", "effects"):
        tables.execute("DELETE FROM {}_" + table)
    return tables


def only(*drivers):
    return pytest.mark.parametrize("tables", drivers, indirect=True)


@contextlib.contextmanager
def raises(kind, code, outcome="not_applied", action="retry", match=None):
    with pytest.raises(kvonce.KvonceError, match=match) as caught:
        yield
    error = caught.value
    assert (type(error), error.code, error.outcome, error.action) == (kind, code, outcome, action)


def concurrently(function, arguments):
    barrier = threading.Barrier(len(arguments), timeout=60)

    def run(argument):
        barrier.wait()
        try:
            return function(argument)
        finally:
            connections.close_all()

    with ThreadPoolExecutor(len(arguments)) as pool:
        return list(pool.map(run, arguments))


def test_duplicates_get_the_stored_result(db):
    for result in ({"a": (1, 2**64), "é": None}, "ignored"):
        with db.transaction() as connection:
            assert db.inbox.once(connection, "k", lambda _, r=result: r) == {"a": [1, 2**64], "é": None}
    assert db.deliver("k", 1, db.new_inbox("another consumer")) == 1


def test_a_result_has_its_annotated_type(db):
    def total(connection) -> Decimal:
        return Decimal("1.10")

    for _ in range(2):
        with db.transaction() as connection:
            assert db.inbox.once(connection, "k", total) == Decimal("1.10")


def test_concurrent_copies(db):
    results = concurrently(lambda n: db.deliver("k", n), range(4))
    assert db.effects() * 4 == results


@only("psycopg", "pymysql")
@pytest.mark.parametrize(("end", "winner"), [("commit", 1), ("rollback", 2)])
def test_a_copy_waits_for_the_first(db, end, winner):
    waiting = {
        "postgres": "SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query ~ '^INSERT INTO {}_'",
        "mysql": "SELECT 1 FROM information_schema.processlist WHERE info LIKE 'INSERT INTO {}_messages%'",
    }
    with ThreadPoolExecutor(1) as pool, db.transaction() as connection:
        db.inbox.once(connection, "k", db.effect(1))
        copy, deadline = pool.submit(db.deliver, "k", 2), time.monotonic() + 60
        while not db.execute(waiting[db.dialect]):
            assert time.monotonic() < deadline
            assert not copy.done()
            time.sleep(0.01)
        getattr(connection, end)()
        assert copy.result(60) == winner
    assert db.effects() == [winner]


def test_a_rollback_takes_the_key_with_it(db):
    with contextlib.suppress(ZeroDivisionError), db.transaction() as connection:
        db.inbox.once(connection, "k", db.effect(1))
        raise ZeroDivisionError
    assert (db.deliver("k", 2), db.effects()) == (2, [2])


def throw(error):
    raise error


@pytest.mark.parametrize(
    ("failure", "expected"),
    [
        (lambda _: throw(KeyboardInterrupt()), "KeyboardInterrupt"),
        (lambda _: next(iter(())), "StopIteration()"),
        (lambda connection: execute(connection, "SELECT * FROM missing"), "missing"),
        (lambda _: throw(kvonce.KvonceError("of another call", action="ack")), "HandlerError"),
        (lambda _: object(), "not JSON serializable"),
        (lambda _: "x" * (1 << 20), "the limit is 1048576"),
        (lambda _: (n for n in [1]), "instead of finishing"),
    ],
)
def test_a_caught_exception_undoes_only_the_key_and_its_effect(db, failure, expected):
    with db.transaction() as connection:
        db.effect(1)(connection)
        with pytest.raises(BaseException) as caught:  # noqa: PT011
            db.inbox.once(connection, "k", lambda c: db.effect(2)(c) and failure(c), entity="e", sequence=1)
        assert expected in repr(caught.value)
        db.effect(3)(connection)
    assert db.deliver("k", 4, entity="e", sequence=1) == 4
    assert db.effects() == [1, 3, 4]


@only("django-postgres")
def test_a_response_as_the_result_is_explained(db):
    with db.transaction() as connection, pytest.raises(TypeError, match=r"HttpResponse.*return JSON data"):
        db.inbox.once(connection, "k", lambda c: db.effect(1)(c) and HttpResponse())
    assert (db.deliver("k", 2), db.effects()) == (2, [2])


class Unreadable:
    dumps = staticmethod(json.dumps)

    def loads(self, data):
        raise ValueError("unknown format")


def test_a_result_that_cannot_be_read_back_is_not_applied(db):
    with db.transaction() as connection, raises(kvonce.KvonceError, "RESULT_NOT_JSON", match="unknown format"):
        db.inbox.once(connection, "k", db.effect(1), serializer=Unreadable())
    assert (db.deliver("k", 2), db.effects()) == (2, [2])
    with raises(kvonce.ResultUnavailableError, "RESULT_NOT_JSON", "applied", "ack"):
        db.deliver("k", 3, serializer=Unreadable())


@pytest.mark.parametrize("decline", [throw, lambda declined: declined], ids=["raised", "returned"])
def test_a_function_cannot_decline(db, decline):
    with db.transaction() as connection, raises(kvonce.HandlerError, "HANDLER_FAILED", match="return an ordinary"):
        db.inbox.once(connection, "k", lambda c: db.effect(1)(c) and decline(kvonce.Declined("card expired")))
    assert (db.deliver("k", 2), db.effects()) == (2, [2])


@only("sqlite3")
def test_a_failed_rollback_is_reported(db):
    def deny_rollback(action, operation, *_):
        denied = (action, operation) == (sqlite3.SQLITE_SAVEPOINT, "ROLLBACK")
        return sqlite3.SQLITE_DENY if denied else sqlite3.SQLITE_OK

    with db.connect() as connection:
        execute(connection, "BEGIN IMMEDIATE")
        connection.set_authorizer(deny_rollback)
        with raises(kvonce.OutcomeUnknownError, "UNAVAILABLE", "unknown", match="roll back"):
            db.inbox.once(connection, "k", lambda c: db.effect(1)(c) / 0)


@only("sqlite3")
def test_an_empty_fingerprint_is_absent(db):
    assert [db.deliver("k", 1, body="a", fingerprint=""), db.deliver("k", 2, body="a")] == [1, 1]
    with raises(kvonce.ConflictError, "CONFLICT", action="dead_letter"):
        db.deliver("k", 3, body="b", fingerprint=b"")


def test_nested_calls(db):
    def outer(connection):
        assert [db.inbox.once(connection, "inner", db.effect(n)) for n in (1, 2)] == [1, 1]
        raise ZeroDivisionError

    with db.transaction() as connection, pytest.raises(ZeroDivisionError):
        db.inbox.once(connection, "outer", outer)
    assert (db.deliver("inner", 3), db.deliver("outer", 4), db.effects()) == (3, 4, [3, 4])


def test_a_connection_outside_a_transaction(db):
    outside = raises(kvonce.InvalidArgumentError, "INVALID_ARGUMENT", match="not in a transaction")
    with db.connect(autocommit=True) as connection, outside:
        db.inbox.once(connection, "k", db.effect(1))
    assert (db.deliver("k", 2), db.effects()) == (2, [2])


@only("psycopg", "pymysql", "sqlite3")
def test_a_function_that_ends_the_transaction(db):
    with db.transaction() as connection, raises(kvonce.HandlerError, "HANDLER_FAILED", "unknown"):
        db.inbox.once(connection, "rolled back", lambda c: c.rollback())
    assert db.deliver("rolled back", 1) == 1

    message = {"entity": "e", "sequence": 1}
    with db.connect() as connection:
        execute(connection, "BEGIN" if db.dialect == "sqlite" else "SELECT 1")
        with raises(kvonce.HandlerError, "HANDLER_FAILED", "unknown", match="division by zero"):
            db.inbox.once(connection, "committed", lambda c: c.commit() or 1 / 0, **message)
    with raises(kvonce.UncertainError, "UNCERTAIN", "unknown"):
        db.deliver("committed", 2, **message)
    db.execute("UPDATE {}_messages SET state = 'released' WHERE state = 'pending'")
    assert (db.deliver("committed", 3, **message), db.effects()) == (3, [1, 3])


@only("psycopg", "pymysql", "sqlite3")
@pytest.mark.parametrize("error", [ValueError(), kvonce.Declined("card expired")])
def test_a_rollback_that_takes_earlier_messages_is_reported(db, error):
    with db.transaction() as connection:
        db.inbox.once(connection, "earlier", db.effect(1))
        with raises(kvonce.HandlerError, "HANDLER_FAILED", "unknown", match="earlier"):
            db.inbox.once(connection, "k", lambda c: c.rollback() or throw(error))
    assert db.effects() == []


@only("sqlite3")
def test_a_slow_call_is_logged(db, monkeypatch, caplog):
    def wait_for_the_warning(_):
        deadline = time.monotonic() + 60
        while "may be waiting for a lock" not in caplog.text:
            assert time.monotonic() < deadline
            time.sleep(0.01)
        return 1

    monkeypatch.setattr(kvonce._sql.watcher, "_SLOW_SECONDS", 0.01)
    with db.transaction() as connection:
        assert db.inbox.once(connection, "k", wait_for_the_warning) == 1


# While a greenlet that holds locks is suspended, another one would block the process in the driver.
GEVENT_PROGRAM = """
from gevent import monkey; monkey.patch_all()
import logging, os, sqlite3, sys, gevent, kvonce

def deliver(fn):
    connection = sqlite3.connect(":memory:", isolation_level=None)
    others = []
    gevent.spawn(others.append, "ran")
    inbox = kvonce.SqlInbox("sqlite", "payments")
    inbox.create_schema(connection)
    connection.execute("BEGIN IMMEDIATE")
    inbox.once(connection, "k", fn)
    assert not others, "a call yielded"

def block_until_warned(_):
    for _ in range(6000):
        if warnings:
            return
        monkey.get_original("time", "sleep")(0.01)
    raise TimeoutError("no warning")

deliver(lambda _: 1)
gevent.wait()
if os.fork():
    sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
warnings = []
logging.getLogger("kvonce").addFilter(warnings.append)
kvonce._sql.watcher._SLOW_SECONDS = 0.01
deliver(block_until_warned)
"""


def test_a_call_does_not_yield_under_gevent_and_is_watched_after_a_fork():
    subprocess.run([sys.executable, "-c", GEVENT_PROGRAM], check=True, timeout=120)


def test_conflicts(db):
    assert db.deliver("k", 1, body="a") == db.deliver("k", 2, body="b", fingerprint=b"a") == 1
    for message in ({"body": "b"}, {}):
        with raises(kvonce.ConflictError, "CONFLICT", action="dead_letter"):
            db.deliver("k", 3, **message)
    assert db.effects() == [1]


def test_stale_messages(db):
    assert [db.deliver(str(n), 1, entity="e", sequence=n) for n in (9, 10, 2**64 - 1)] == [1, 1, 1]
    for sequence in (2**63, 2**63, 2**64 - 1):
        with db.transaction() as connection, raises(kvonce.KvonceError, "STALE", action="ack"):
            db.inbox.once(connection, f"late {sequence}", db.effect(2), entity="e", sequence=sequence)
    assert db.execute("SELECT COUNT(*) FROM {}_messages WHERE state = 'stale'") == [(2,)]
    assert db.deliver("9", 3, entity="e", sequence=9) == 1
    assert db.deliver("first", 4, entity="E", sequence=0) == 4
    assert db.effects() == [1, 1, 1, 4]


def redeliver(db, key):
    with db.transaction() as connection:
        try:
            return db.inbox.once(connection, key, db.effect(2), entity="e", sequence=1)
        except kvonce.KvonceError as error:
            return error.code


@only("pymysql", "django-mysql")
def test_the_commit_of_a_duplicate_reaches_the_binary_log(db):
    # Only a transaction that changes a row is logged, and only a logged one waits for a replica.
    for key, expected in (("done", 2), ("stale", "STALE")):
        assert redeliver(db, key) == expected
        read = f"SELECT token, state, result, expires_at FROM {{}}_messages WHERE message_key = '{key}'"
        [before] = db.execute(read)
        assert redeliver(db, key) == expected
        [after] = db.execute(read)
        assert after[0] != before[0]
        assert after[1:] == before[1:]


@only("psycopg")
@pytest.mark.parametrize(("key", "expected"), [("done", 2), ("stale", "STALE")])
def test_the_commit_of_a_duplicate_waits_for_the_standby(db, key, expected):
    def require_standby(name):
        db.execute(f"ALTER SYSTEM SET synchronous_standby_names = '{name}'")
        db.execute("SELECT pg_reload_conf()")

    assert [redeliver(db, "done"), redeliver(db, "stale")] == [2, "STALE"]
    waiting = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query = 'COMMIT'"
    with ThreadPoolExecutor(1) as pool:
        require_standby("absent")
        try:
            duplicate, deadline = pool.submit(redeliver, db, key), time.monotonic() + 60
            while not db.execute(waiting):
                assert time.monotonic() < deadline
                if duplicate.done():  # The server applies the setting asynchronously.
                    duplicate = pool.submit(redeliver, db, key)
                time.sleep(0.01)
        finally:
            require_standby("")
        assert duplicate.result(60) == expected


@only("pymysql", "django-mysql")
@pytest.mark.parametrize(("state", "body"), [("done", "other"), ("released", "other"), ("dead", ""), ("pending", "")])
def test_the_commit_before_a_dead_letter_reaches_the_binary_log(db, state, body):
    db.deliver("k", 1)
    db.execute(f"UPDATE {{}}_messages SET state = '{state}'")
    before = db.execute("SELECT * FROM {}_messages")
    db.execute(
        "CREATE TRIGGER {0}_changes AFTER UPDATE ON {0}_messages FOR EACH ROW "
        "INSERT INTO {0}_effects SELECT 0 FROM DUAL WHERE OLD.token <> NEW.token"
    )
    try:
        with db.transaction() as connection, pytest.raises(kvonce.KvonceError, match=r"same key|rejected|partly"):
            db.inbox.once(connection, "k", db.effect(2), body=body)
    finally:
        db.execute("DROP TRIGGER {}_changes")
    assert (db.effects(), db.execute("SELECT * FROM {}_messages")) == ([0, 0, 1], before)


def new_outbox(db):
    outbox = kvonce.SqlOutbox(db.dialect, "events", table_prefix=db.prefix + "_out")
    with db.connect() as connection:
        outbox.create_schema(connection)
    return outbox


def test_unsafe_durability_is_logged_once_and_commits_nothing(db, caplog):
    inbox, outbox = db.new_inbox(), new_outbox(db)
    with contextlib.suppress(ZeroDivisionError), db.transaction() as connection:
        for key in "ab":
            inbox.once(connection, key, db.effect(1))
            outbox.add(connection, key=key, topic="t")
        raise ZeroDivisionError
    assert (caplog.text.count("a crash can lose"), db.effects()) == (2, [])


@only("sqlite3")
def test_unreadable_durability_settings_are_ignored(db, caplog):
    with db.transaction() as connection:
        connection.set_authorizer(lambda _, name, *__: sqlite3.SQLITE_DENY if name == "synchronous" else 0)
        db.new_inbox().once(connection, "k", db.effect(1))
    assert (caplog.text.count("a crash can lose"), db.effects()) == (0, [1])


def committing_calls(db):
    inbox = db.new_inbox()
    return inbox.cleanup, inbox.check, inbox.create_schema, new_outbox(db).status, lambda c: inbox.import_keys(c, ["k"])


@only("psycopg", "psycopg2", "pymysql", "sqlite3")
def test_a_call_that_would_commit_the_callers_work_is_rejected(db):
    for call in committing_calls(db):
        with db.connect() as connection:
            db.effect(1)(connection)
            with pytest.raises(kvonce.InvalidArgumentError, match="commit first"):
                call(connection)
            assert db.effects() == []
            connection.commit()
        assert db.effects() == [1]
        db.execute("DELETE FROM {}_effects")


@only("psycopg", "psycopg2", "pymysql", "sqlite3")
def test_a_connections_initial_statement_is_not_the_callers_work(db):
    setting = {
        "postgres": "SET TIME ZONE 'UTC'",
        "mysql": "SET time_zone = '+00:00'",
        "sqlite": "PRAGMA cache_size = 9",
    }
    for call in committing_calls(db):
        with db.connect() as connection:
            execute(connection, setting[db.dialect])
            execute(connection, "SELECT 1")
            call(connection)
            call(connection)


@only("pymysql")
def test_a_transaction_that_pymysql_has_missed_is_found(db):
    with db.connect() as connection:
        execute(connection, f"SELECT n FROM {db.prefix}_effects FOR UPDATE")  # Rows do not update its status.
        with pytest.raises(kvonce.InvalidArgumentError, match="open transaction"):
            db.inbox.check(connection)


@only("django-postgres", "django-sqlite")
def test_a_check_joins_djangos_transaction(db):
    with contextlib.suppress(ZeroDivisionError), db.transaction() as connection:
        db.effect(1)(connection)
        db.new_inbox().check(connection)
        raise ZeroDivisionError
    assert db.effects() == []


def test_a_raw_fingerprint_has_a_limit():
    for data in (b"", b"x" * 65, 7):
        with pytest.raises(kvonce.InvalidArgumentError):
            kvonce.RawFingerprint(data)


def test_concurrent_first_messages_of_an_entity(db):
    def deliver(n):
        with db.transaction() as connection:
            try:
                return db.inbox.once(connection, str(n), db.effect(n), entity="e", sequence=1)
            except kvonce.KvonceError as error:
                return error.code

    assert concurrently(deliver, range(3)).count("STALE") == 2
    assert len(db.effects()) == 1


def test_rows_that_go_wrote(db):
    db.deliver("k", 1)
    db.execute("UPDATE {}_messages SET result = NULL")
    assert db.deliver("k", 2) is None
    db.execute("UPDATE {}_messages SET result = consumer")
    with raises(kvonce.ResultUnavailableError, "RESULT_NOT_JSON", "applied", "ack"):
        db.deliver("k", 2)
    db.execute("UPDATE {}_messages SET state = 'dead'")
    with raises(kvonce.KvonceError, "DEAD", action="dead_letter", match="payments"):
        db.deliver("k", 2)
    assert db.effects() == [1]


def test_awkward_keys(db):
    keys = ["a", "A", "a ", "a\0", "á", "a\u0301", ".", "%s?'\\", b"\xff", b"\xfe", "x" * 4096, "x" * 4095 + "y"]
    for offset in (0, 100):
        with db.transaction() as connection:
            for n, key in enumerate(keys):
                assert db.inbox.once(connection, key, db.effect(n + offset), entity=key, sequence=1) == n
    stored = {bytes(key) for (key,) in db.execute("SELECT message_key FROM {}_messages")}
    assert stored == {key if isinstance(key, bytes) else key.encode() for key in keys}
    assert (db.deliver("bc", 1, db.new_inbox("a")), db.deliver("c", 2, db.new_inbox("ab"))) == (1, 2)


def test_cleanup_follows_each_rows_retention(db, monkeypatch):
    brief = db.new_inbox(retention=0.001)
    for name in ("find_expired", "cleanup"):
        brief._sql[name] = brief._sql[name].replace("LIMIT 500", "LIMIT 2")
    monkeypatch.setattr(kvonce._sql.cleanup, "_BATCH", 2)
    db.deliver("pending", 0, brief)
    db.execute("UPDATE {}_messages SET state = 'pending'")
    db.deliver("kept", 1, entity="kept", sequence=1)
    for n in range(5):
        db.deliver(str(n), 2, brief, entity="brief", sequence=n)
    time.sleep(0.01)
    with db.connect() as connection:
        brief.check(connection)
        assert (brief.cleanup(connection), brief.cleanup(connection)) == (6, 0)
    assert (db.deliver("kept", 3), db.deliver("0", 3)) == (1, 3)
    [(outlives,)] = db.execute("SELECT MIN(e.expires_at - m.expires_at) FROM {0}_entities e, {0}_messages m")
    assert outlives > 13 * 86_400_000


@only("django-postgres", "django-mysql", "django-sqlite")
def test_cleanup_in_a_transaction(db):
    brief = db.new_inbox(retention=0.001)
    db.deliver("k", 1, brief)
    time.sleep(0.01)
    with db.transaction() as connection:
        db.effect(2)(connection)
        assert brief.cleanup(connection) == 1
    assert db.effects() == [1, 2]


def misconfigured(match):
    return raises(kvonce.InvalidArgumentError, "INVALID_OPTION", match=match)


def test_the_first_call_checks_the_configuration(db):
    with misconfigured("cannot read table absent_schema"):
        db.deliver("k", 1, db.new_inbox(table_prefix="absent"))
    for dialect in {"postgres", "mysql", "sqlite"} - {db.dialect}:
        with misconfigured(f"does not accept the {dialect} dialect"):
            db.deliver("k", 1, kvonce.SqlInbox(dialect, "payments", table_prefix=db.prefix))
    assert db.effects() == []


@pytest.mark.parametrize(
    ("driver", "damage", "problem"),
    [
        ("sqlite3", "UPDATE {}_schema SET version = 2", "schema version 2"),
        ("sqlite3", "DROP TABLE {}_entities", "entities must exist"),
        ("psycopg", "ALTER TABLE {0}_messages DROP CONSTRAINT {0}_messages_pkey", "primary key"),
        ("psycopg", "ALTER TABLE {}_messages SET UNLOGGED", "durable"),
        ("pymysql", "ALTER TABLE {}_messages DROP PRIMARY KEY", "primary key"),
        ("pymysql", "ALTER TABLE {}_messages ENGINE = MyISAM", "transactional"),
    ],
)
def test_check_rejects_unsafe_tables(driver, damage, problem):
    db = Database(driver)
    db.execute(damage)
    with db.connect() as connection, misconfigured(problem):
        db.inbox.check(connection)


def test_a_dump_without_data_has_a_remedy(db):
    db.execute("DELETE FROM {}_schema")
    with db.connect() as connection:
        try:
            with misconfigured(rf"create_schema, or run INSERT INTO {db.prefix}_schema \(version\) VALUES \(1\)"):
                db.inbox.check(connection)
        finally:
            db.inbox.create_schema(connection)
        db.inbox.check(connection)


@only("psycopg")
def test_check_explains_the_error_behind_a_connection_pooler(db):
    with psycopg.connect(autocommit=True, prepare_threshold=0) as connection:
        connection.execute("PREPARE _pg3_0 AS SELECT 1", prepare=False)  # as by another client of the pooler
        with misconfigured("prepare_threshold=None"):
            db.inbox.check(connection)


@only("psycopg")
def test_check_rejects_a_missing_permission(db):
    db.execute("CREATE ROLE {0}; GRANT SELECT ON {0}_schema, {0}_messages TO {0}")
    with db.connect(autocommit=True) as connection, raises(kvonce.AuthError, "NOT_ALLOWED"):
        execute(connection, f"SET ROLE {db.prefix}")
        db.inbox.check(connection)


@only("psycopg")
def test_concurrent_schema_creation_and_dict_rows(db):
    inbox = db.new_inbox(table_prefix=next(prefixes))

    def start(n):
        with psycopg.connect(autocommit=True, row_factory=psycopg.rows.dict_row) as connection:
            inbox.create_schema(connection)
            with connection.transaction():
                return inbox.once(connection, "k", lambda _: n)

    assert len(set(concurrently(start, range(3)))) == 1


@only("psycopg")
def test_create_schema_ignores_tables_later_on_the_search_path(db):
    db.deliver("k", 1)
    with db.connect() as connection:
        execute(connection, "CREATE SCHEMA py_tenant; SET search_path = py_tenant, public")
        connection.commit()
        db.inbox.create_schema(connection)
        assert db.inbox.once(connection, "k", lambda _: 2) == 2


# On SQLite, each of Django's atomic blocks takes the write lock.
@only(*(driver for driver in DRIVERS if driver != "django-sqlite"))
def test_create_schema_does_not_wait_for_a_running_handler(db):
    def start():
        with db.connect() as connection:
            db.new_inbox().create_schema(connection)
        connections.close_all()

    with ThreadPoolExecutor(1) as pool, db.transaction() as connection:
        db.inbox.once(connection, "k", lambda c: db.effect(1)(c) and pool.submit(start).result(60))
    assert db.effects() == [1]


async def coroutine(_):
    pass


@only("sqlite3")
def test_invalid_arguments(db):
    for options in ({"consumer": ""}, {"table_prefix": "a;b"}, {"table_prefix": "a\n"}, {"retention": 0}):
        with pytest.raises(kvonce.InvalidArgumentError):
            db.new_inbox(**options)
    for arguments in (
        *({"key": key} for key in ("", "x" * 4097, 7)),
        *({"entity": "e", "sequence": sequence} for sequence in (None, -1, 2**64)),
        {"sequence": 1},
        {"fn": coroutine},
        {"connection": None},
        {"connection": psycopg.AsyncConnection},
    ):
        with db.transaction() as connection, pytest.raises(kvonce.InvalidArgumentError):
            db.inbox.once(**{"connection": connection, "key": "k", "fn": db.effect(1)} | arguments)


@only("django-postgres")
def test_django_discards_the_callbacks_of_a_failed_function(db):
    called = []
    with db.transaction() as connection:
        with pytest.raises(ZeroDivisionError):
            db.inbox.once(connection, "k", lambda _: transaction.on_commit(lambda: called.append(1)) or 1 / 0)
        db.inbox.once(connection, "k", lambda _: transaction.on_commit(lambda: called.append(2)))
    assert called == [2]


def granting_node(request):
    if request.url.path.startswith("/v1/inbox/begin/"):
        return httpx.Response(200, json={"status": "granted", "fence": 1, "attempts": 1, "lease_ms": 600_000})
    return httpx.Response(200, json={"status": "processed" if "/complete/" in request.url.path else "abandoned"})


@only("django-postgres", "django-mysql", "django-sqlite")
def test_the_function_of_the_clusters_once_cannot_write_in_djangos_transaction(db):
    client = kvonce.Client("http://127.0.0.1:1", transport=httpx.MockTransport(granting_node), timeout=600)
    with client, db.transaction() as connection:
        with pytest.raises(kvonce.HandlerError, match="SqlInbox"):
            client.once("c", "write", lambda _: db.effect(1)(connection))
        assert client.once("c", "read", lambda _: db.effects()) == []
        db.effect(2)(connection)
    assert db.effects() == [2]


ENGINES = {
    "psycopg": "postgresql+psycopg://",
    "psycopg2": "postgresql+psycopg2://",
    "pymysql": "mysql+pymysql://",
    "sqlite3": "sqlite://",
}


@pytest.fixture
def engine(db):
    engine = sqlalchemy.create_engine(ENGINES[db.driver], creator=lambda: DRIVERS[db.driver][1](False))
    if db.dialect == "sqlite":
        sqlalchemy.event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN IMMEDIATE"))
    yield engine
    engine.dispose()


def add_effect(db):
    """Return a function that adds an effect to a session, which writes it only when it flushes."""

    class Effect(orm.declarative_base()):
        __tablename__ = f"{db.prefix}_effects"
        n = sqlalchemy.Column(sqlalchemy.Integer, primary_key=True, autoincrement=False)

    return lambda n: lambda session: session.add(Effect(n=n)) or n


@only(*ENGINES)
@pytest.mark.parametrize("scoped", [False, True])
def test_a_session_keeps_each_key_with_its_rows(db, engine, scoped):
    add = add_effect(db)
    session = orm.scoped_session(orm.sessionmaker(engine)) if scoped else orm.Session(engine)
    with contextlib.closing(session):
        add(1)(session)
        assert [db.inbox.once(session, "first", add(n)) for n in (2, 9)] == [2, 2]
        for fail in (lambda s: 1 / 0, lambda s: s.flush() or 1 / 0):
            with pytest.raises(ZeroDivisionError):
                db.inbox.once(session, "second", lambda s, fail=fail: add(3)(s) and fail(s))
        with pytest.raises(sqlalchemy.exc.StatementError):  # only the flush fails
            db.inbox.once(session, "second", lambda s: add(object())(s) and None)
        session.commit()
        assert db.effects() == [1, 2]
        assert db.inbox.once(session, "second", add(3)) == 3
        session.rollback()
    assert (db.deliver("first", 4), db.deliver("second", 5), db.effects()) == (2, 5, [1, 2, 5])


@only(*ENGINES)
def test_a_sqlalchemy_connection(db, engine):
    def insert(n):
        return lambda connection: connection.exec_driver_sql(f"INSERT INTO {db.prefix}_effects VALUES ({n})") and n

    with engine.connect() as connection:
        inbox = db.new_inbox(table_prefix=next(prefixes))
        with misconfigured("cannot read table"):
            inbox.check(connection)
        inbox.create_schema(connection)
        assert inbox.cleanup(connection) == 0
        assert [inbox.once(connection, "k", insert(n), entity="e", sequence=1) for n in (1, 2)] == [1, 1]
        with pytest.raises(ZeroDivisionError):
            inbox.once(connection, "failed", lambda c: insert(3)(c) / 0)
        connection.commit()
    assert (db.deliver("k", 4, inbox), db.deliver("failed", 5, inbox), db.effects()) == (1, 5, [1, 5])


@only(*ENGINES)
@pytest.mark.parametrize("flush", [False, True])
def test_a_call_that_would_commit_a_sessions_work_is_rejected(db, engine, flush):
    inbox = db.new_inbox()
    with contextlib.closing(orm.scoped_session(orm.sessionmaker(engine))) as session:
        inbox.check(session)
        add_effect(db)(1)(session)
        if flush:
            session.flush()
        with pytest.raises(kvonce.InvalidArgumentError, match="check would commit the open transaction"):
            inbox.check(session)
        assert db.effects() == []
        session.commit()
    assert db.effects() == [1]


@only(*ENGINES)
def test_sqlalchemys_dialect_names_are_accepted(db, engine):
    name = "mariadb" if db.dialect == "mysql" else engine.dialect.name
    inbox = kvonce.SqlInbox(name, "payments", table_prefix=db.prefix)
    outbox = kvonce.SqlOutbox(name, "events", table_prefix=next(prefixes))
    with engine.connect() as connection:
        outbox.create_schema(connection)
        inbox.once(connection, "k", lambda c: outbox.add(c, key="e", topic="t") or 1)
        connection.commit()
        assert outbox.status(connection).events == 1
    assert db.deliver("k", 2) == 1


@only("sqlite3")
@pytest.mark.parametrize("kind", ["session", "connection"])
def test_once_begins_the_transaction_of_a_default_sqlite_engine(db, kind):
    engine = sqlalchemy.create_engine("sqlite:///inbox.db", poolclass=sqlalchemy.NullPool)
    insert = sqlalchemy.text(f"INSERT INTO {db.prefix}_effects VALUES (1)")
    with orm.Session(engine) if kind == "session" else engine.connect() as owner:
        for end, effects in ((owner.rollback, []), (owner.commit, [1, 1])):
            for key in ("a", "b"):
                db.inbox.once(owner, key, lambda o: o.execute(insert).rowcount)
            end()
            assert db.effects() == effects


@only("sqlite3")
def test_once_begins_no_transaction_on_a_sqlite_engine_with_autocommit(db):
    engine = sqlalchemy.create_engine("sqlite:///inbox.db", isolation_level="AUTOCOMMIT", poolclass=sqlalchemy.NullPool)
    with engine.connect() as connection, pytest.raises(kvonce.InvalidArgumentError, match="not in a transaction"):
        db.inbox.once(connection, "k", lambda _: 1)


@only(*ENGINES)
def test_a_session_outside_a_transaction(db):
    engine = sqlalchemy.create_engine(
        ENGINES[db.driver], creator=lambda: DRIVERS[db.driver][1](True), poolclass=sqlalchemy.NullPool
    )
    outside = raises(kvonce.InvalidArgumentError, "INVALID_ARGUMENT", match="not in a transaction")
    with orm.Session(engine) as session, outside:
        db.inbox.once(session, "k", add_effect(db)(1))
    assert (db.deliver("k", 2), db.effects()) == (2, [2])


@only(*ENGINES)
def test_a_sessions_connection_keeps_each_key_with_its_rows(db, engine):
    add = add_effect(db)
    with orm.Session(engine) as session, session.begin():
        db.inbox.once(session.connection(), "first", lambda _: add(1)(session))
        for fail in (lambda: session.flush() or 1 / 0, lambda: 1 / 0):
            with pytest.raises(ZeroDivisionError):
                db.inbox.once(session.connection(), "second", lambda _, fail=fail: add(2)(session) and fail())
    assert (db.deliver("first", 3), db.deliver("second", 4), db.effects()) == (1, 4, [1, 4])


@only(*ENGINES)
@pytest.mark.parametrize("flush", [False, True])
def test_a_bound_session_keeps_each_key_with_its_rows(db, engine, flush):
    def fail(_):
        add(2)(session)
        if flush:
            session.flush()
        raise ZeroDivisionError

    add = add_effect(db)
    with engine.connect() as connection, orm.Session(connection) as idle, orm.Session(connection) as session:
        db.inbox.once(connection, "first", lambda _: add(1)(session))
        connection.commit()
        assert db.effects() == [1]
        with pytest.raises(ZeroDivisionError):
            db.inbox.once(connection, "second", fail)
        session.commit()
        connection.commit()
        add(5)(idle)
        idle.commit()  # must not belong to a transaction that has ended
    assert (db.deliver("first", 3), db.deliver("second", 4), db.effects()) == (1, 4, [1, 4, 5])


@only(*ENGINES)
@pytest.mark.parametrize("kind", ["session", "scoped", "connection", "session's connection"])
def test_a_function_cannot_roll_back_earlier_messages(db, engine, kind):
    def roll_back(_):
        with contextlib.suppress(kvonce.InvalidArgumentError):
            owner.rollback()

    scoped = orm.scoped_session(orm.sessionmaker(engine))
    owner = engine.connect() if kind == "connection" else scoped if kind == "scoped" else orm.Session(engine)
    with contextlib.closing(owner):
        connection = owner.connection() if kind == "session's connection" else owner
        db.inbox.once(connection, "earlier", lambda _: 1)
        for fn in (lambda _: owner.rollback(), roll_back, lambda c: db.inbox.once(c, "in", bool) and roll_back(c)):
            with pytest.raises(kvonce.KvonceError, match="must not call rollback") as caught:
                db.inbox.once(connection, "k", fn)
            assert caught.value.action == "retry"
        owner.commit()
        db.inbox.once(owner, "later", lambda _: 2)
        owner.rollback()
    assert [db.deliver(key, 3) for key in ("earlier", "k", "later")] == [1, 3, 3]


@only(*ENGINES)
def test_a_function_that_ends_its_session(db, engine):
    add = add_effect(db)
    ends = {"close": lambda session: session.close(), "commit": lambda session: session.get_transaction().commit()}
    for key, end in ends.items():
        with orm.Session(engine) as session, raises(kvonce.HandlerError, "HANDLER_FAILED", "unknown", match="earlier"):
            db.inbox.once(session, key, lambda s, end=end: add(1)(s) and end(s))
    with raises(kvonce.UncertainError, "UNCERTAIN", "unknown"):
        db.deliver("commit", 2)
    assert (db.deliver("close", 3), db.effects()) == (3, [1, 3])


@only("psycopg", "pymysql", "sqlite3")
def test_the_alembic_recipe(db, engine):
    def dropped(**options):
        changes = compare_metadata(MigrationContext.configure(connection, opts=options), sqlalchemy.MetaData())
        return {change[1].name for change in changes if change[0] == "remove_table"}

    with engine.begin() as connection:
        with Operations.context(MigrationContext.configure(connection)), pytest.MonkeyPatch.context() as patch:
            patch.setattr(kvonce, "SqlInbox", lambda _, name, real=kvonce.SqlInbox: real(db.dialect, name))
            runpy.run_path("migrations/versions/add_inbox.py")["upgrade"]()
        inbox_tables = {f"kvonce_inbox_{name}" for name in ("messages", "entities", "failures", "schema")}
        assert dropped() - dropped(include_name=runpy.run_path("migrations/env.py")["include_name"]) == inbox_tables
        assert kvonce.SqlInbox(db.dialect, "alembic").once(connection, "k", lambda _: 1) == 1
        for table in inbox_tables:  # The other recipes must create them themselves.
            connection.exec_driver_sql(f"DROP TABLE {table}")


def test_the_sqlalchemy_recipe(monkeypatch):
    monkeypatch.setenv("DATABASE_URL", ENGINES["psycopg"])
    import ledger

    with contextlib.ExitStack() as cleanup:
        cleanup.callback(ledger.engine.dispose)
        ledger.Base.metadata.create_all(ledger.engine)
        cleanup.callback(ledger.Base.metadata.drop_all, ledger.engine)  # TypeScript's recipe has the same table.
        body = json.dumps({"id": "entry-1", "cents": 250})
        assert concurrently(ledger.receive, [body] * 4) == [{"debit": 1}] * 4
        with raises(kvonce.ConflictError, "CONFLICT", action="dead_letter"):
            ledger.receive(body.replace("250", "999"))
        with orm.Session(ledger.engine) as session:
            assert session.scalars(sqlalchemy.select(ledger.Debit.cents)).all() == [250]
            stale = "UPDATE kvonce_inbox_messages SET state = 'stale' WHERE message_key = 'entry-1'"
            session.execute(sqlalchemy.text(stale))
            session.commit()
        commits = []
        sqlalchemy.event.listen(ledger.engine, "commit", commits.append)
        assert (ledger.receive(body), len(commits)) == (None, 1)
        with pytest.raises(kvonce.ConflictError):
            ledger.receive(body.replace("250", "999"))
        assert len(commits) == 2
        with psycopg.connect() as connection:
            connection.execute(stale.replace("stale", "pending"))
        with pytest.raises(kvonce.UncertainError):
            ledger.receive(body)
        assert len(commits) == 3


def post_event(key, account=1, signature="valid", **fields):
    event = json.dumps({"id": key, "account": account, "cents": 250} | fields)
    client = Client(raise_request_exception=False, headers={"Stripe-Signature": signature})
    return client.post("/", event, content_type="application/json")


@pytest.fixture(scope="module")
def migrated():
    os.rename("payments/migrations/0002_inbox.py", "inbox_migration")  # The project had migrations before.
    call_command("makemigrations", "payments")
    os.rename("inbox_migration", "payments/migrations/0002_inbox.py")
    importlib.invalidate_caches()
    call_command("migrate")


@pytest.mark.usefixtures("migrated")
def test_the_django_command_deletes_expired_keys():
    connection = connections["default"]
    with transaction.atomic():
        kvonce.SqlInbox("postgres", "stripe").once(connection, "to expire", lambda _: None)
        execute(connection, "UPDATE kvonce_inbox_messages SET expires_at = 0 WHERE message_key = 'to expire'")
    call_command("clean_inbox")  # The sample's retention is a raise, so this call only extends the key.
    call_command("clean_inbox")
    assert execute(connection, "SELECT 1 FROM kvonce_inbox_messages WHERE message_key = 'to expire'") == []


@pytest.mark.usefixtures("migrated")
def test_the_django_test_case_forgets_the_keys_of_earlier_tests():
    from payments.models import Account, Payment
    from payments.testing import InboxTestCase

    class Case(InboxTestCase):
        def runTest(self):  # noqa: N802
            Account.objects.create(id=1)
            assert (post_event("in every test").status_code, Payment.objects.count()) == (200, 1)

    result = unittest.TestSuite([Case(), Case()]).run(unittest.TestResult())
    assert (result.testsRun, result.errors, result.failures) == (2, [], [])


@pytest.mark.usefixtures("migrated")
def test_the_django_recipe():
    from payments.models import Account, Payment
    from payments.views import inbox

    Account.objects.create(id=1)
    assert post_event("evt-1", signature="forged", cents=999).status_code == 403
    responses = [*concurrently(post_event, ["evt-1"] * 4), post_event("evt-1", pending_webhooks=2)]
    assert ([response.status_code for response in responses], Payment.objects.get().cents) == ([200] * 5, 250)
    [(expires_at,)] = execute(
        django.db.connection, "SELECT expires_at FROM kvonce_inbox_messages WHERE message_key = 'evt-1'"
    )
    assert (expires_at / 1000 - time.time()) / (24 * 3600) == pytest.approx(35, abs=0.1)

    # Django's foreign keys are deferred, so the commit fails after the function has run.
    failed = post_event("evt-2", account=2)
    assert failed.status_code == 500
    assert "_commit" in [entry.name for entry in pytest.ExceptionInfo.from_exc_info(failed.exc_info).traceback]
    Account.objects.create(id=2)
    assert (post_event("evt-2", account=2).status_code, Payment.objects.filter(account=2).count()) == (200, 1)
    assert inbox.cleanup(django.db.connection) == 0


@only("pymysql", "django-mysql")
def test_a_functions_switch_of_the_database_is_undone(db):
    with db.transaction() as connection:
        with pytest.raises(Exception, match="doesn't exist"):
            db.inbox.once(connection, "a", lambda c: execute(c, "USE mysql"))
        assert execute(connection, "SELECT DATABASE()") == [("sdk",)]
