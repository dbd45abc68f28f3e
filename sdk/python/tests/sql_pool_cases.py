"""Tests of handlers that need a second connection from their pool. TestSQLInbox in sdk/conformance runs them."""

import asyncio
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor

import kvonce
import psycopg
import psycopg2.pool
import pytest
import sqlalchemy
from psycopg_pool import AsyncConnectionPool, ConnectionPool

PATIENCE = 60
INBOX = kvonce.SqlInbox("postgres", "payments", table_prefix="pools")


@pytest.fixture(scope="module", autouse=True)
def tables():
    with psycopg.connect() as connection:
        INBOX.create_schema(connection)


def new_pool(size, kind=ConnectionPool):
    return kind(min_size=size, timeout=PATIENCE, open=False)


def new_message():
    return kvonce.BrokerMessage(uuid.uuid4().hex.encode())


def consumer(connect, handler=lambda *_: None, **options):
    return kvonce.SqlConsumer(INBOX, connect, key=lambda message: message.body, handler=handler, **options)


@pytest.mark.parametrize("limits_reads", [False, True])
def test_the_handlers_of_all_consumers_leave_one_connection_free(limits_reads):
    pair, running, counts = threading.Barrier(2, timeout=PATIENCE), set(), []

    def handler(connection, message):
        running.add(message.body)
        counts.append(len(running))
        pair.wait()
        connection.execute("SELECT pg_sleep(0.1)")  # A third handler would start meanwhile.
        with pool.connection() as second:
            second.execute("SELECT 1")
        running.remove(message.body)

    def attempt(_):
        connect = (lambda: kvonce.limit_reads(pool.connection())) if limits_reads else pool.connection
        return consumer(connect, handler).attempt(new_message()).status

    with new_pool(3) as pool, ThreadPoolExecutor(8) as threads:
        assert (list(threads.map(attempt, range(8))), max(counts)) == (["applied"] * 8, 2)


def test_asyncio_handlers_leave_one_connection_free():
    async def main():
        async def handler(*_):
            async with pool.connection() as second:
                await second.execute("SELECT 1")

        async with new_pool(3, AsyncConnectionPool) as pool:
            worker = consumer(pool.connection, handler)
            return await asyncio.gather(*(worker.attempt_async(new_message()) for _ in range(8)))

    assert [decision.status for decision in asyncio.run(main())] == ["applied"] * 8


def test_a_wait_that_times_out_or_is_cancelled_does_not_count_or_keep_its_turn():
    async def main():
        started, finish = asyncio.Event(), asyncio.Event()

        async def blocked(*_):
            started.set()
            await finish.wait()

        async def handler(*_):
            pass

        async with new_pool(2, AsyncConnectionPool) as pool:
            await pool.wait()
            worker = consumer(pool.connection, handler, max_attempts=1)
            first = asyncio.create_task(consumer(pool.connection, blocked).attempt_async(new_message()))
            await started.wait()
            cancelled = asyncio.create_task(worker.attempt_async(new_message()))
            await asyncio.sleep(0)
            pool.timeout = 0.1
            late = await worker.attempt_async(new_message())
            pool.timeout = PATIENCE
            cancelled.cancel()
            finish.set()
            return [late.status, (await first).status, (await worker.attempt_async(new_message())).status]

    assert asyncio.run(main()) == ["waiting", "applied", "applied"]


def test_a_pool_of_one_connection_works():
    with new_pool(1) as pool, ThreadPoolExecutor(2) as threads:
        decisions = threads.map(consumer(pool.connection).attempt, [new_message(), new_message()])
        assert [decision.status for decision in decisions] == ["applied", "applied"]


def test_a_consumer_that_a_handler_calls_gets_the_free_connection():
    statuses = []

    def handler(*_):
        statuses.append(consumer(pool.connection).attempt(new_message()).status)

    with new_pool(2) as pool:
        statuses.append(consumer(pool.connection, handler).attempt(new_message()).status)
    assert statuses == ["applied", "applied"]


def test_a_failed_handler_makes_way_for_the_next():
    with new_pool(2) as pool:
        worker = consumer(pool.connection, lambda *_: 1 / 0)
        assert [worker.attempt(new_message()).status for _ in range(3)] == ["failed"] * 3


def exhaust_sqlalchemy():
    engine = sqlalchemy.create_engine("postgresql+psycopg://", pool_size=1, max_overflow=0, pool_timeout=0.01)
    try:
        with engine.connect():
            engine.connect()
    finally:
        engine.dispose()


def exhaust_psycopg():
    with new_pool(1) as pool, pool.connection():
        pool.getconn(timeout=0.01)


def exhaust_psycopg2():
    psycopg2.pool.ThreadedConnectionPool(0, 0).getconn()


@pytest.mark.parametrize("exhaust", [exhaust_sqlalchemy, exhaust_psycopg, exhaust_psycopg2])
def test_a_handlers_timeout_for_a_connection_is_transient(exhaust):
    def handler(*_):
        try:
            exhaust()
        except Exception as error:
            raise RuntimeError("cannot read the rate") from error

    with new_pool(2) as pool:
        worker, message = consumer(pool.connection, handler, max_attempts=1), new_message()
        assert [worker.attempt(message).status for _ in range(11)] == ["waiting"] * 10 + ["dead_letter"]


def test_any_other_timeout_counts():
    def handler(*_):
        raise TimeoutError

    with new_pool(2) as pool:
        assert consumer(pool.connection, handler).attempt(new_message()).status == "failed"
