"""A guard warns once if its library lacks a private member, and never with the installed libraries."""

import psycopg
import pymysql
import pytest
import sqlalchemy
from kvonce._outbox.listeners import defer_insert
from kvonce._sql import alchemy, private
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


def test_sqlalchemy(check):
    engine = sqlalchemy.create_engine("sqlite://", poolclass=sqlalchemy.NullPool)
    with engine.connect() as connection, orm.Session(connection) as session:
        session.begin()
        session.flush = lambda: None  # The real one needs _flushing.
        check(orm.session, "_sessions", lambda: find_sessions(connection))
        check(session, "_close_state", lambda: find_sessions(connection))
        check(session.get_transaction(), "_connections", lambda: find_sessions(connection))
        check(session, "_flushing", lambda: alchemy.flush(session))
        check(session, "_flushing", lambda: defer_insert(connection, "", ()))
        for owner in (session, connection):
            check(owner, "_trans_context_manager", Session(owner, "sqlite").is_in_block)


def test_psycopg(check):
    connection = psycopg.AsyncConnection(psycopg.pq.PGconn.connect_start(b"invalid"))  # It connects nowhere.
    connection.cursor = lambda: None
    for name in ("_exec_command", "_commit_gen"):
        check(connection, name, lambda: refuse_commit(connection, "")())
    check(connection, "_num_transactions", Session(connection, "postgres").is_in_block)


def test_pymysql(check):
    connection = pymysql.connect(defer_connect=True)
    connection.server_status = 0
    check(connection, "_result", Session(connection, "mysql").is_streaming)
    connection._result = pymysql.connections.MySQLResult(connection)
    check(connection._result, "unbuffered_active", Session(connection, "mysql").is_streaming)
