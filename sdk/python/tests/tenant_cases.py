"""Tests of the option `schema`. TestSQLOutbox in sdk/conformance runs this file next to outbox_cases.py."""

import itertools
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import kvonce
import psycopg
import pymysql
import pytest

names = (f"tenants{n}" for n in itertools.count())


class Server:
    """Each test has its own table prefix, and its schemas are named after that."""

    def __init__(self, dialect):
        self.dialect, self.prefix = dialect, next(names)

    def connect(self, schema):
        if self.dialect == "postgres":
            return psycopg.connect(options=f'-c search_path="{schema}"')
        return pymysql.connect(unix_socket=os.environ["KVONCE_TEST_MYSQL"], user="root", database=schema)

    @contextmanager
    def transaction(self, schema):
        with closing(self.connect(schema)) as connection:
            yield connection
            connection.commit()

    def execute(self, schema, statement):
        with self.transaction(schema) as connection:
            connection.cursor().execute(statement.format(self.prefix))

    def create(self, suffix, tables=None):
        schema = f"{self.prefix}_{suffix}"
        self.execute("mysql", f'CREATE SCHEMA "{schema}"'.replace('"', "`" if self.dialect == "mysql" else '"'))
        if tables:
            with self.transaction(schema) as connection:
                tables.create_schema(connection)
        return schema

    def outbox(self, schema=None):
        return kvonce.SqlOutbox(self.dialect, "événements", table_prefix=self.prefix, schema=schema)

    def inbox(self, schema=None):
        return kvonce.SqlInbox(self.dialect, "debits", table_prefix=self.prefix, schema=schema)

    def relay_until(self, outbox, schema, publish, condition):
        stop, deadline = threading.Event(), time.monotonic() + 60
        with ThreadPoolExecutor(1) as pool:
            relay = pool.submit(outbox.relay, lambda: self.connect(schema), publish, stop)
            while not condition() and not relay.done() and time.monotonic() < deadline:
                time.sleep(0.02)
            stop.set()
            relay.result(60)
        assert condition()


@pytest.fixture(params=["postgres", "mysql"])
def server(request):
    return Server(request.param)


def test_outbox_with_schema_serves_all_tenants(server):
    tenant, empty = server.create("tenant", server.outbox()), server.create("empty")
    outbox, sent = server.outbox(server.create("Shared-kvonce_outbox")), []
    with server.transaction(tenant) as connection:
        outbox.create_schema(connection)
        outbox.add(connection, key="a", topic="t")
    with server.transaction(tenant) as connection:
        assert (server.outbox().status(connection).events, outbox.status(connection).events) == (0, 1)
    with pytest.raises(kvonce.InvalidArgumentError, match="option schema"):
        server.outbox().relay(lambda: server.connect(empty), sent.append)
    server.relay_until(outbox, empty, sent.append, lambda: sent)
    with server.transaction(empty) as connection:
        assert outbox.status(connection).events == 0


def test_relay_warns_of_unrelayed_events_in_other_schemas(server, caplog):
    outbox, sent = server.outbox(), []
    schemas = [server.create(name, outbox) for name in ("broken", "forgotten", "locked", "own")]
    broken, forgotten, locked, own = schemas
    for schema in schemas:
        with server.transaction(schema) as connection:
            outbox.add(connection, key=schema, topic="t")
        server.execute(schema, "UPDATE {}_events SET created_at = created_at - 60000")
    server.execute(broken, "DROP TABLE {}_relays")
    caplog.clear()  # Creating the tables logs the names of other schemas too.
    with server.transaction(locked) as connection:
        connection.cursor().execute(f"LOCK TABLE {server.prefix}_events {'WRITE' if server.dialect == 'mysql' else ''}")
        server.relay_until(outbox, own, sent.append, lambda: sent and forgotten in caplog.text)
    assert "run a relay for each schema" in caplog.text
    assert [schema for schema in schemas if schema in caplog.text] == [forgotten]


@pytest.mark.parametrize("kind", [Server.inbox, Server.outbox])
def test_missing_tables_are_found_in_another_schema(server, kind, caplog):
    tables, own = kind(server), server.create("own")
    with server.transaction(own) as connection, pytest.raises(kvonce.InvalidArgumentError, match="create the tables"):
        tables.check(connection)
    found = f"exist in schema {server.create('app', tables)};"
    assert "exist in schema" not in caplog.text
    with server.transaction(own) as connection:
        with pytest.raises(kvonce.InvalidArgumentError, match=f"{found} name their schema with the option schema"):
            tables.check(connection)
        tables.create_schema(connection)
        tables.create_schema(connection)
    assert caplog.text.count(found) == 1


def test_inbox_with_schema_does_not_forget_keys(server):
    tenant, shared = server.create("tenant", server.inbox()), server.create("shared", server.inbox())
    with server.transaction(tenant) as connection:
        server.inbox().once(connection, "a", lambda _: "first")
    inbox = server.inbox(shared)
    for call in (inbox.check, inbox.cleanup, lambda connection: inbox.once(connection, "a", lambda _: "second")):
        with server.transaction(tenant) as connection, pytest.raises(kvonce.InvalidArgumentError, match=tenant):
            call(connection)
    server.execute(tenant, f"INSERT INTO {shared}.{{0}}_messages SELECT * FROM {{0}}_messages")
    server.execute(tenant, "DELETE FROM {}_messages")
    with server.transaction(tenant) as connection:
        assert inbox.once(connection, "a", lambda _: "second") == "first"


def test_inbox_with_schema_ignores_expired_keys_and_keeps_no_locks(server):
    tenant, shared = server.create("tenant", server.inbox()), server.create("shared", server.inbox())
    with server.transaction(tenant) as connection:
        server.inbox().once(connection, "a", lambda _: None)
    server.execute(tenant, "UPDATE {}_messages SET expires_at = 0")
    with server.transaction(shared) as connection:
        server.inbox(shared).once(connection, "b", lambda _: None)
        if server.dialect == "postgres":
            server.execute(tenant, "LOCK TABLE {}_messages NOWAIT")
        connection.rollback()
    with closing(server.connect(shared)) as connection:
        if server.dialect == "postgres":
            connection.autocommit = True
        else:
            connection.autocommit(True)
        server.inbox(shared).check(connection)


def test_inbox_in_the_only_schema_does_not_search_for_keys():
    server = Server("postgres")
    schema = server.create("only", server.inbox())
    server.execute(schema, "ALTER TABLE {}_messages ALTER consumer TYPE text")  # A search would fail.
    with server.transaction(schema) as connection:
        server.inbox(schema).check(connection)


@pytest.mark.parametrize("kind", [kvonce.SqlInbox, kvonce.SqlOutbox])
def test_invalid_schema_is_rejected(kind):
    for dialect, schema in [("sqlite", "main"), ("postgres", 'a"b'), ("mysql", ""), ("mysql", "x" * 64), ("mysql", 1)]:
        with pytest.raises(kvonce.InvalidArgumentError, match="schema"):
            kind(dialect, "name", schema=schema)
