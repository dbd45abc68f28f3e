"""Tests of importing keys against real databases. They run beside sql_cases.py, as test_sql."""

import contextlib
import io
import logging
import runpy
import time
import types
import zlib
from decimal import Decimal

import kvonce
import pymysql.cursors
import pytest
from kvonce import ImportReport, RejectedKey
from sqlalchemy import orm
from test_sql import ENGINES, concurrently, db, engine, only, raises, tables

__all__ = ["db", "engine", "tables"]  # fixtures


def load(db, keys, **options):
    with db.connect() as connection:
        return db.inbox.import_keys(connection, keys, **options)


def refused(match, outcome="not_applied"):
    return raises(kvonce.InvalidArgumentError, "INVALID_ARGUMENT", outcome, match=match)


def test_an_import_reports_existing_rows_and_leaves_them_unchanged(db, caplog):
    states = ["done", "stale", "pending", "released", "dead"]
    for state in reversed(states):
        db.deliver(state, 1)
        db.execute(f"UPDATE {{}}_messages SET state = '{state}' WHERE state = 'done'")
    db.execute(f"UPDATE {{}}_messages SET expires_at = {2**60}")
    existing = "SELECT * FROM {}_messages WHERE LENGTH(fingerprint) > 0 ORDER BY id"
    before = db.execute(existing)
    rejected = [*(RejectedKey(key, "unfinished") for key in ("pending", "released")), RejectedKey("dead", "dead")]
    assert load(db, [*states, b"\xff\0", b"\xff\0"]) == ImportReport(1, 3, rejected)
    assert caplog.text.count("3 keys were not imported") == 1
    assert db.execute(existing) == before
    assert db.deliver(b"\xff\0", 2, body="any") is None
    [(expires_at,)] = db.execute("SELECT expires_at FROM {}_messages WHERE LENGTH(fingerprint) = 0")
    assert round((expires_at / 1000 - time.time()) / 86400) == 14


def test_an_import_extends_the_retention_of_finished_keys(db):
    states = ["dead", "pending", "released", "stale", "done"]
    for state in states:
        db.deliver(state, 1)
        db.execute(f"UPDATE {{}}_messages SET expires_at = 7, state = '{state}' WHERE state = 'done'")
    load(db, states)
    rows = db.execute("SELECT state, expires_at FROM {}_messages WHERE expires_at <> 7")
    assert {state: round((at / 1000 - time.time()) / 86400) for state, at in rows} == {"done": 14, "stale": 14}


@only("sqlite3")
@pytest.mark.parametrize("key", [" a", "a\t", "a\xa0", "a\n", "a\rb", "a\0b", "\ufeffa", "a\ufffdb"])
def test_an_import_rejects_a_misread_string_but_not_its_bytes(db, key):
    with refused(r"^keys\[1\]: key (contains|starts).*as bytes"):
        load(db, ["a b", key])
    assert load(db, ["a b", key.encode()]) == ImportReport(2)


@only("sqlite3")
def test_an_import_warns_of_an_empty_input(db, caplog):
    for keys in (["a"], ["a"], []):
        load(db, keys)
        assert ("has no keys" in caplog.text) == (not keys)


@only("psycopg", "pymysql", "sqlite3")
def test_each_key_is_either_imported_or_applied(db):
    keys = [str(n) for n in range(600)]
    jobs = [
        lambda: load(db, keys).imported,
        lambda: load(db, reversed(keys)).imported,
        lambda: sum(db.deliver(key, 1) or 0 for key in keys[::40]),
    ]
    assert sum(concurrently(lambda job: job(), jobs)) == len(keys)


@only("psycopg")
def test_an_import_retries_a_deadlock(db):
    db.execute("""CREATE SEQUENCE {0}_tries; CREATE FUNCTION {0}_fail() RETURNS trigger LANGUAGE plpgsql AS
        $$ BEGIN IF nextval('{0}_tries') = 2 THEN RAISE deadlock_detected; END IF; RETURN NEW; END $$;
        CREATE TRIGGER fail BEFORE INSERT ON {0}_messages FOR EACH ROW EXECUTE FUNCTION {0}_fail()""")
    assert load(db, ["a", "b"]) == ImportReport(2)


@only("sqlite3")
def test_an_import_rejects_what_is_not_keys(db, caplog, monkeypatch):
    for keys in ("abc", b"abc", 7, [7], [None], [("row",)], [""], io.StringIO("a\n")):
        with refused("^keys"):
            load(db, keys)
    for result in (object(), "x" * 2**20, kvonce.Declined("no")):
        with refused("result"):
            load(db, ["k"], result=result)
    monkeypatch.setattr("kvonce._sql.key_import._PROGRESS_SECONDS", 0)
    with caplog.at_level(logging.INFO, "kvonce"), refused(r"keys\[501\].*500 keys were imported", "unknown"):
        load(db, [*map(str, range(501)), 501])
    assert "500 imported, 0 found" in caplog.text


@only("django-postgres")
def test_an_import_rejects_an_atomic_block(db):
    with db.transaction() as connection, refused("enclosing transaction"):
        db.inbox.import_keys(connection, ["k"])


@only(*ENGINES)
def test_an_import_commits_a_session_or_rejects_it(db, engine):
    with engine.begin() as connection, orm.Session(connection) as session, refused("enclosing transaction"):
        db.inbox.import_keys(session, ["a"])
    for key, opened in {"a": orm.Session(engine), "b": engine.connect()}.items():
        with opened as connection:
            assert db.inbox.import_keys(connection, [key]) == ImportReport(1)
            assert not connection.in_transaction()
        assert db.deliver(key, 1) is None


@only(*ENGINES)
def test_an_import_rejects_a_block_of_sqlalchemy(db, engine):
    factory = orm.sessionmaker(engine)
    for begin in (engine.begin, factory.begin):
        with begin() as connection:
            with refused("enclosing transaction"):
                db.inbox.import_keys(connection, ["k"])
            assert connection.in_transaction()
    scoped = orm.scoped_session(factory)
    with scoped.begin(), refused("enclosing transaction"):
        db.inbox.import_keys(scoped, ["k"])


@only("psycopg")
def test_an_import_rejects_a_block_of_psycopg(db):
    with db.connect() as connection, connection.transaction(), refused("enclosing transaction"):
        db.inbox.import_keys(connection, ["k"])


@only("psycopg")
def test_an_import_does_not_hang_behind_a_stream_on_its_connection(db):
    with db.connect() as connection:
        rows = connection.cursor().stream("SELECT generate_series(1, 600)::text")
        with refused("streaming"):
            db.inbox.import_keys(connection, (key for (key,) in rows))
        assert not connection.lock.locked()  # A rollback needs this lock.


@only("sqlite3")
def test_an_import_explains_a_lock_of_its_source(db):
    db.execute("INSERT INTO {}_effects VALUES " + ", ".join(f"({n})" for n in range(600)))
    query = f"SELECT n FROM {db.prefix}_effects"
    with db.connect() as source, db.connect() as connection:
        connection.execute("PRAGMA busy_timeout = 0")
        rows = source.execute(query)
        with raises(kvonce.UnavailableError, "UNAVAILABLE", match="on the import's connection"):
            db.inbox.import_keys(connection, (str(n) for (n,) in rows))
        rows.close()
        assert db.inbox.import_keys(connection, (str(n) for (n,) in connection.execute(query))) == ImportReport(600)


@only("psycopg", "psycopg2")
def test_an_import_explains_a_closed_cursor_and_a_lost_connection(db):
    def kill(connection):
        db.execute(f"SELECT pg_terminate_backend({connection.info.backend_pid}, 60000)")
        yield "k"

    with db.connect() as connection:
        cursor = connection.cursor("named")
        cursor.execute("SELECT 'k'")
        with refused("another connection"):
            db.inbox.import_keys(connection, (key for (key,) in cursor))
        connection.rollback()
        with contextlib.suppress(connection.ProgrammingError):
            cursor.close()
        with raises(kvonce.OutcomeUnknownError, "UNAVAILABLE", "unknown", match="repeat it"):
            db.inbox.import_keys(connection, kill(connection))


@only("pymysql")
def test_an_import_does_not_truncate_a_stream_on_its_connection(db):
    with db.connect() as connection, connection.cursor(pymysql.cursors.SSCursor) as cursor, refused("streaming"):
        cursor.execute("SELECT 'k'")
        db.inbox.import_keys(connection, (key for (key,) in cursor))


@only("sqlite3")
def test_an_imported_key_suits_every_result_type(db, caplog):
    serializer = types.SimpleNamespace(dumps=zlib.compress, loads=zlib.decompress)
    load(db, ["bare"])
    load(db, ["given"], result=b"old", serializer=serializer)
    caplog.clear()
    assert db.deliver("given", 1, serializer=serializer) == b"old"
    assert db.deliver("bare", 1, serializer=serializer) is None
    assert db.deliver("bare", 1, result_type=Decimal) is None
    assert not caplog.text


@only("psycopg")
def test_a_consumer_skips_the_keys_that_the_guide_imports(db):
    db.execute("CREATE TABLE processed_messages AS SELECT generate_series(1, 600) AS message_id")
    recipe = runpy.run_path("import_keys.py")
    assert recipe["report"] == ImportReport(600)
    consumer = kvonce.SqlConsumer(recipe["inbox"], lambda: db._open(False), key=lambda _: 600, handler=lambda *_: 1 / 0)
    with contextlib.closing(consumer):
        consumer.readmit(kvonce.BrokerMessage(b"any"))
        assert consumer.attempt(kvonce.BrokerMessage(b"any")).status == "duplicate"


@pytest.mark.parametrize("rest", [[], ["last"], ["0"]])
def test_an_import_notices_that_the_database_lost_a_batch(db, rest):
    def keys():
        yield from map(str, range(500))
        db.execute("DELETE FROM {}_messages")
        yield from rest

    with db.connect() as connection, pytest.raises(kvonce.OutcomeUnknownError, match="has lost"):
        db.inbox.import_keys(connection, keys())
