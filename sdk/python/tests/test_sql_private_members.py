"""If a library lacks a private member, a call fails before its function, or warns once if no write is at risk."""

import kvonce
import psycopg
import pymysql
import pytest
import sqlalchemy
from kvonce._sql import private
from kvonce._sql.commit import refuse_commit
from kvonce._sql.find_sessions import find_sessions
from kvonce._sql.session import Session
from sqlalchemy import orm


@pytest.fixture
def check(caplog):
    def check(owner, name, guard):
        private._warn.cache_clear()
        guard()
        assert not caplog.messages
        with pytest.MonkeyPatch.context() as patch:
            patch.delattr(next(each for each in (owner, *type(owner).__mro__) if name in vars(each)), name)
            guard()
            guard()
        assert [name in message for message in caplog.messages] == [True]
        caplog.clear()

    return check


@pytest.fixture
def engine(tmp_path):
    return sqlalchemy.create_engine(f"sqlite:///{tmp_path}/inbox.db", poolclass=sqlalchemy.NullPool)


def drop_member(patch, owner, name):
    """Imitate a version of SQLAlchemy in which a module, a class or its instances lack the member."""
    if name in vars(owner):
        patch.delattr(owner, name)
    if isinstance(owner, type):
        initialize = owner.__init__

        def initialize_without_member(self, *args, **kwargs):
            initialize(self, *args, **kwargs)
            vars(self).pop(name, None)

        patch.setattr(owner, "__init__", initialize_without_member)


@pytest.mark.parametrize(
    ("owner", "name"),
    [
        (orm.session, "_sessions"),
        (orm.SessionTransaction, "_connections"),
        (orm.Session, "_flushing"),
        (orm.Session, "_warn_on_events"),
        (orm.Session, "_trans_context_manager"),
    ],
)
def test_sqlalchemy_is_rejected_before_the_handler(engine, owner, name):
    inbox, handled = kvonce.SqlInbox("sqlite", "payments"), []
    with engine.connect() as connection:
        inbox.create_schema(connection)
    consumer = kvonce.SqlConsumer(
        inbox, engine.connect, key=lambda _: "a", handler=lambda *_: handled.append(1), max_attempts=1
    )
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(private, "_has_checked_sqlalchemy", False, raising=False)
        drop_member(patch, owner, name)
        for _ in range(2):
            with pytest.raises(kvonce.InvalidArgumentError, match=f"lacks {name}.*use SQLAlchemy 2.1"):
                consumer.attempt(kvonce.BrokerMessage(b""))
    assert (consumer.attempt(kvonce.BrokerMessage(b"")).status, handled) == ("applied", [1])


@pytest.mark.parametrize("kind", [kvonce.SqlInbox, kvonce.SqlOutbox])
def test_sqlalchemy_is_rejected_before_another_consumers_handler_can_use_it(kind, monkeypatch):
    monkeypatch.setattr(private, "_has_checked_sqlalchemy", False)
    drop_member(monkeypatch, orm.Session, "_flushing")
    with pytest.raises(kvonce.InvalidArgumentError, match=r"lacks _flushing.*use SQLAlchemy 2\.1"):
        kind("sqlite", "payments")


def test_a_failing_listener_does_not_disturb_the_check_of_sqlalchemy(engine, monkeypatch):
    def read_tenant(session, _):
        return session.info["tenant"]

    monkeypatch.setattr(private, "_has_checked_sqlalchemy", False, raising=False)
    sqlalchemy.event.listen(orm.Session, "after_transaction_create", read_tenant)
    try:
        with orm.Session(engine, info={"tenant": "a"}) as session:
            inbox = kvonce.SqlInbox("sqlite", "payments")
            inbox.create_schema(session)
            assert inbox.once(session, "a", lambda _: 1) == 1
    finally:
        sqlalchemy.event.remove(orm.Session, "after_transaction_create", read_tenant)


def test_sqlalchemy(check, engine):
    with engine.connect() as connection, orm.Session(connection) as session:
        check(session, "_close_state", lambda: find_sessions(connection))


def test_psycopg(check):
    connection = psycopg.AsyncConnection(psycopg.pq.PGconn.connect_start(b"invalid"))  # It connects nowhere.
    connection.cursor = lambda: None
    for name in ("_exec_command", "_commit_gen"):
        check(connection, name, lambda: refuse_commit(connection, "")())
    check(connection, "_num_transactions", Session(connection, "postgres").is_in_block)


def test_psycopg_gets_no_hook_that_a_rollback_could_not_remove(monkeypatch):
    connection = psycopg.AsyncConnection(psycopg.pq.PGconn.connect_start(b"invalid"))
    monkeypatch.delattr(psycopg.BaseConnection, "_exec_command")
    refuse_commit(connection, "a call was cancelled")
    assert "_commit_gen" not in vars(connection)


def test_pymysql(check):
    connection = pymysql.connect(defer_connect=True)
    connection.server_status = 0
    check(connection, "_result", Session(connection, "mysql").is_streaming)
    connection._result = pymysql.connections.MySQLResult(connection)
    check(connection._result, "unbuffered_active", Session(connection, "mysql").is_streaming)
