"""The watcher of `limit_reads`. The conformance suite tests it with psycopg, behind a silent proxy."""

import socket
import sqlite3
import threading
import time
from contextlib import closing, contextmanager, nullcontext
from datetime import timedelta
from types import SimpleNamespace

import kvonce
import pytest
from psycopg.pq import TransactionStatus


@pytest.fixture
def connection():
    """Imitate a psycopg connection that waits for a silent server."""
    client, server = socket.socketpair()
    client.settimeout(30)
    with client, server:
        pgconn = SimpleNamespace(transaction_status=TransactionStatus.ACTIVE)
        yield SimpleNamespace(pgconn=pgconn, fileno=client.fileno, client=client, server=server)


def test_a_silent_connection_is_closed_with_a_warning(connection, caplog):
    start = time.monotonic()
    with kvonce.limit_reads(nullcontext(connection), timedelta(milliseconds=50)) as lent:
        assert lent.client.recv(1) == b""
    assert time.monotonic() - start >= 0.05
    assert [record.name for record in caplog.records] == ["kvonce"]
    assert "0.05 s" in caplog.text


def test_a_pause_between_statements_has_no_limit(connection):
    connection.pgconn.transaction_status = TransactionStatus.INTRANS
    with kvonce.limit_reads(nullcontext(connection), 0.01):
        time.sleep(0.1)
    connection.server.sendall(b"x")
    assert connection.client.recv(1) == b"x"


def test_the_watcher_has_ended_before_the_pool_gets_the_connection_back(connection):
    threads_before = set(threading.enumerate())
    threads_at_return = []

    @contextmanager
    def loan():
        try:
            yield connection
        finally:
            threads_at_return.append(set(threading.enumerate()) - threads_before)

    with pytest.raises(ZeroDivisionError), kvonce.limit_reads(loan()):
        raise ZeroDivisionError
    assert threads_at_return == [set()]


def test_a_socket_that_reuses_the_descriptor_is_not_closed(connection):
    with kvonce.limit_reads(nullcontext(connection), 0.05):
        connection.client.close()
        first, second = socket.socketpair()  # The system assigns the lowest free descriptor.
        connection.server.settimeout(30)
        assert connection.server.recv(1) == b""
    with first, second:
        second.sendall(b"x")
        assert first.recv(1) == b"x"


def test_another_driver_is_rejected():
    loan = closing(sqlite3.connect(":memory:"))
    with pytest.raises(kvonce.InvalidArgumentError, match=r"psycopg 3.*sqlite3"), kvonce.limit_reads(loan):
        pytest.fail("the block must not run")


def test_a_function_is_not_a_loan():
    with pytest.raises(kvonce.InvalidArgumentError, match=r"pool\.connection\(\)"):
        kvonce.limit_reads(nullcontext)


@pytest.mark.parametrize("timeout", [0, -1, None, "60", float("nan")])
def test_an_invalid_timeout_is_rejected(timeout):
    with pytest.raises(kvonce.InvalidArgumentError, match="timeout must be"):
        kvonce.limit_reads(nullcontext(), timeout)
