"""Tests that need real sockets."""

import asyncio
import http.server
import os
import socket
import threading
import time

import httpx
import kvonce
import pytest
from httpcore._backends.anyio import AnyIOStream
from kvonce._store import async_runner, cluster, runner
from kvonce._store.flow import Failure

DEADLINE = 120
FIRST_ATTEMPT_LIMIT = cluster._FIRST_ATTEMPT_LIMIT  # before a fixture raises it


class PortEcho(http.server.BaseHTTPRequestHandler):
    """Responds to an increment with the client's port, which identifies its connection."""

    protocol_version = "HTTP/1.1"

    def do_POST(self):
        body = b'{"value": %d}' % self.client_address[1]
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@pytest.fixture
def url():
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), PortEcho) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def test_the_async_client_reuses_its_connection(url):
    async def main():
        async with kvonce.AsyncClient(url, timeout=DEADLINE) as client:
            return [await client.increment("n", idempotency_key="k") for _ in range(2)]

    first, second = asyncio.run(main())
    assert first == second


def test_a_connection_that_closes_as_it_opens_is_retried(url, monkeypatch):
    """With uvloop, anyio finds no socket if the node was killed right after it accepted."""
    original, sockets = AnyIOStream.get_extra_info, [None]

    def get_extra_info(self, info):
        if not sockets:
            return original(self, info)
        self._stream._transport.abort()
        return sockets.pop().getpeername()

    async def main():
        async with kvonce.AsyncClient(url, timeout=DEADLINE) as client:
            return await client.increment("n", idempotency_key="k")

    monkeypatch.setattr(AnyIOStream, "get_extra_info", get_extra_info)
    assert asyncio.run(main()) > 0
    assert not sockets


def test_a_connection_is_reused_only_in_its_own_process(url, monkeypatch):
    with kvonce.Client(url, timeout=DEADLINE) as client:
        first = client.increment("n", idempotency_key="k")
        assert client.increment("n", idempotency_key="k") == first
        parent_pool = client._runner._pool
        monkeypatch.setattr(os, "getpid", lambda: -1)
        assert client.increment("n", idempotency_key="k") != first
    for transport in parent_pool.drain():
        transport.close()


def test_a_stalled_handshake_counts_as_not_sent(kind):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        with pytest.raises(kvonce.UnavailableError) as caught:
            kind(f"https://127.0.0.1:{listener.getsockname()[1]}", timeout=0.3).increment("n")
        assert caught.value.outcome == "not_applied"


def test_an_attempt_that_stalls_before_it_connects_counts_as_not_sent(monkeypatch):
    def stall(_):
        call_ended.wait(120)
        raise httpx.ConnectError("connection refused")

    call_ended = threading.Event()
    monkeypatch.setattr(runner, "transport_options", stall)
    try:
        with pytest.raises(kvonce.UnavailableError) as caught:
            kvonce.Client("http://127.0.0.1:1", timeout=0.3).increment("n")
    finally:
        call_ended.set()
    assert caught.value.outcome == "not_applied"


def test_a_cancelled_handshake_closes_its_socket():
    async def cancel_caller(reader, writer):
        await reader.read(1)
        caller.cancel()
        await reader.read()
        writer.close()
        closed.set()

    async def main():
        nonlocal caller
        async with await asyncio.start_server(cancel_caller, "127.0.0.1", 0) as server:
            client = kvonce.AsyncClient(f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}", timeout=DEADLINE)
            caller = asyncio.create_task(client.get("k"))
            await asyncio.wait_for(closed.wait(), DEADLINE)

    caller, closed = None, asyncio.Event()
    asyncio.run(main())
    assert caller.cancelled()


class SlowLookups(httpx.HTTPTransport):
    """Takes 5 s of a fake clock for each lookup, and 100 ms for each response."""

    def __init__(self, monkeypatch):
        self.now = round(time.monotonic())  # keeps the sums exact
        monkeypatch.setattr(time, "monotonic", lambda: self.now)
        monkeypatch.setattr(cluster, "_FIRST_ATTEMPT_LIMIT", FIRST_ATTEMPT_LIMIT)

    def handle_request(self, request):
        self.now += 5  # no timeout interrupts getaddrinfo
        request.extensions["trace"]("connection.connect_tcp.complete", {})
        if request.extensions["timeout"]["read"] < 0.1:
            raise httpx.ReadTimeout("timed out")
        return httpx.Response(200, json={"value": 1})

    def close(self):
        pass


def test_a_blocking_lookup_does_not_use_up_its_attempt(monkeypatch):
    transport = SlowLookups(monkeypatch)
    monkeypatch.setattr(runner.Runner, "_send", lambda _, step: runner._exchange(transport, step))
    with kvonce.Client("http://node.test") as client:
        assert client.increment("n", idempotency_key="k") == 1


def test_the_second_attempt_outlasts_a_slow_lookup(monkeypatch):
    clock = SlowLookups(monkeypatch)

    async def send(_, step):
        clock.now += min(step.timeout, 5)
        if step.timeout <= 5:
            return Failure(TimeoutError(), maybe_sent=False)
        return httpx.Response(200, json={"value": 1})

    async def main(timeout):
        async with kvonce.AsyncClient("http://node.test", timeout=timeout) as client:
            return await client.increment("n", idempotency_key="k")

    async def no_sleep(_):
        pass

    monkeypatch.setattr(async_runner.AsyncRunner, "_send", send)
    monkeypatch.setattr(asyncio, "sleep", no_sleep)
    assert asyncio.run(main(10)) == 1
    with pytest.raises(kvonce.UnavailableError, match="DNS lookup"):
        asyncio.run(main(0.1))
