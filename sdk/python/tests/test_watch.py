import asyncio
import contextlib
import http.server
import itertools
import json
import socket
import threading

import httpx
import kvonce
import pytest
from kvonce._store import watch as _watch
from support import BUSY, REFUSED, Nodes, ok, problem

GONE = problem(410, "HISTORY_GONE", "not_applied")
HUGE = 2**64 - 1


def event(name, event_id=None, **fields):
    id_line = f"id: {event_id}\n" if event_id else ""
    return f"event: {name}\ndata: {json.dumps(fields, ensure_ascii=False)}\n{id_line}\n".encode()


def put(key, revision):
    return {"type": "put", "key": key, "value": "v", "version": 1, "create_revision": 1, "mod_revision": revision}


def start(revision):
    return event("start", f"c1-{revision}", revision=revision)


def change(revision, key="k"):
    return event("changes", f"c1-{revision}", events=[put(key, revision)], revision=revision)


def listing(key, revision, more=False):
    return event("listing", None if more else f"c1-{revision}", events=[put(key, 1)], revision=revision, more=more)


RESET = event("reset", "listing", revision=9)


class Trickle(httpx.SyncByteStream, httpx.AsyncByteStream):
    def __init__(self, body):
        self.body = body

    def __iter__(self):
        return (bytes([byte]) for byte in self.body)

    async def __aiter__(self):
        for chunk in self:
            yield chunk


def stream(*events):
    headers = {"Content-Type": "text/event-stream"}
    return lambda _: httpx.Response(200, headers=headers, stream=Trickle(b"".join(events)))


def take_sync(nodes, count, **options):
    with nodes.client().watch(**options) as watch:
        return list(itertools.islice(watch, count))


def take_async(nodes, count, **options):
    async def main():
        async with nodes.client(kvonce.AsyncClient).watch(**options) as watch:
            return [await anext(watch) for _ in range(count)]

    return asyncio.run(main())


@pytest.fixture(params=[take_sync, take_async])
def take(request):
    return request.param


def resume_points(nodes):
    return [request.headers.get("Last-Event-ID") for request in nodes.requests]


def test_resumes_after_the_last_whole_event(take):
    key = "\u2028\x85é\n"
    nodes = Nodes(stream(start(1), change(2), change(3)[:-1]), REFUSED, BUSY, stream(start(2), change(HUGE, key)))
    first, second = take(nodes, 2, key="k")
    assert (first.revision, second.revision, second.events[0].key) == (2, HUGE, key.encode())
    assert resume_points(nodes) == [None, "c1-2", "c1-2", "c1-2"]


def test_tries_other_nodes_before_a_reset(take):
    gone_after_start = stream(start(1), event("failure", **GONE.json()))
    nodes = Nodes(GONE, gone_after_start, stream(start(1), change(2)))
    [batch] = take(nodes, 1, prefix="", after=1)
    assert (batch.revision, batch.reset) == (2, False)
    assert len({request.url.port for request in nodes.requests}) == 3
    assert not any("list" in request.url.params for request in nodes.requests)


def test_resets_when_no_node_has_the_history(take):
    nodes = Nodes(stream(start(1)), GONE, GONE, GONE, stream(RESET, listing("a", 9, more=True), listing("b", 9)))
    batches = take(nodes, 2, key="k", reset=True)
    assert [(b.reset, b.listing, b.more) for b in batches] == [(True, True, True), (False, True, False)]
    assert "list" in nodes.requests[-1].url.params
    assert resume_points(nodes)[-1] is None


def test_a_watch_with_a_listing_resets_unless_that_is_disabled(take):
    def nodes():
        return Nodes(stream(RESET, listing("a", 9)), GONE, GONE, GONE, stream(RESET, listing("b", 10)))

    assert [batch.reset for batch in take(nodes(), 2, key="k", listing=True)] == [True, True]
    with pytest.raises(kvonce.KvonceError, match="HISTORY_GONE"):
        take(nodes(), 2, key="k", listing=True, reset=False)


def test_lost_history_is_an_error_without_reset_even_if_a_node_is_down(take, monkeypatch):
    monkeypatch.setattr(kvonce._store.watch, "_HISTORY_GRACE", 0)
    with pytest.raises(kvonce.KvonceError, match="HISTORY_GONE"):
        take(Nodes(GONE, GONE, REFUSED), 1, key="k", after=1)


def test_an_interrupted_listing_starts_again(kind):
    nodes = Nodes(stream(RESET, listing("old", 9, more=True)), stream(RESET, listing("new", 10)))
    result = nodes.client(kind).list_consistent("")
    assert ([entry.key for entry in result.entries], result.revision) == ([b"new"], 10)


def test_watches_take_no_slots():
    client = Nodes(lambda r: stream(start(1))(r) if r.url.path == "/v1/watch" else ok(value=1)).client(timeout=20)
    with contextlib.ExitStack() as stack:
        for _ in range(100):
            stack.enter_context(client.watch("k"))
        assert client.increment("n") == 1


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"key": ""},
        {"key": "k", "prefix": ""},
        {"prefix": "a", "end": "b"},
        {"key": "k", "after": -1},
        {"key": "k", "after": 1, "listing": True},
        {"key": "k", "heartbeat": 5000},
        {"key": "k", "lisitng": True},
    ],
)
def test_invalid_options(options):
    with pytest.raises(kvonce.InvalidArgumentError):
        Nodes().client().watch(**options)


@pytest.fixture
def silent_node():
    """A server that sends one change on each connection, and then nothing."""
    connections = []

    def serve():
        with contextlib.suppress(OSError):
            while True:
                connections.append(listener.accept()[0])
                connections[-1].recv(4096)
                head = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n"
                connections[-1].sendall(head + change(len(connections)))

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        yield f"http://127.0.0.1:{listener.getsockname()[1]}"
        with contextlib.suppress(OSError):
            listener.shutdown(socket.SHUT_RDWR)
    for connection in connections:
        connection.close()


def test_leaves_a_silent_node(silent_node):
    with kvonce.Client(silent_node, timeout=600).watch("k", heartbeat=0.25) as watch:
        assert next(watch).revision < next(watch).revision


def test_another_thread_closes_a_waiting_watch(silent_node):
    watch = kvonce.Client(silent_node, timeout=600).watch("k", heartbeat=60)
    next(watch)
    reader = threading.Thread(target=list, args=[watch], daemon=True)
    reader.start()
    reader.join(0.2)
    watch.close()
    reader.join(60)  # half of the silence limit
    assert not reader.is_alive()


def test_an_async_watch_survives_silence_and_a_cancelled_wait(silent_node):
    async def main():
        async with kvonce.AsyncClient(silent_node, timeout=600).watch("k", heartbeat=0.25) as watch:
            revisions = [(await anext(watch)).revision, (await anext(watch)).revision]
            waiting = asyncio.ensure_future(anext(watch))
            await asyncio.sleep(0)
            waiting.cancel()
            with pytest.raises(asyncio.CancelledError):
                await waiting
            assert revisions[0] < revisions[1] < (await anext(watch)).revision

    asyncio.run(main())


def test_another_task_closes_a_waiting_watch(silent_node):
    async def main():
        watch = kvonce.AsyncClient(silent_node, timeout=600).watch("k", heartbeat=60)
        await anext(watch)
        waiting = asyncio.ensure_future(anext(watch, "ended"))
        await asyncio.sleep(0)
        await watch.aclose()
        assert await asyncio.wait_for(waiting, 60) == "ended"

    asyncio.run(main())


def test_an_outage_is_logged_once(monkeypatch, caplog):
    def respond(*events):
        return httpx.Response(200, headers={"Content-Type": "text/event-stream"}, stream=Trickle(b"".join(events)))

    monkeypatch.setattr(_watch, "_QUIET_OUTAGE", 0)
    with Nodes(respond(start(1)), *[REFUSED] * 4, respond(change(2))).client().watch("k") as watch:
        assert next(watch).revision == 2
    [message] = [text for text in caplog.messages if "a watch is still reconnecting" in text]
    assert "connection refused" in message


class LeaderlessNode(http.server.BaseHTTPRequestHandler):
    """Rejects six requests, and then starts a stream."""

    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.server.callers.append(self.client_address)
        ready = len(self.server.callers) > 6
        body = start(1) + change(2) if ready else b'{"code": "NOT_READY", "outcome": "refused", "detail": "no leader"}'
        self.send_response(200 if ready else 503)
        self.send_header("Content-Type", "text/event-stream" if ready else "application/problem+json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def test_retries_after_a_rejection_reuse_the_connection_a_few_times(take):
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), LeaderlessNode) as server:
        server.callers = []
        server.client = lambda kind=kvonce.Client: kind(f"http://127.0.0.1:{server.server_port}", timeout=60)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            assert len(take(server, 1, key="k")) == 1
        finally:
            server.shutdown()
    assert [len(list(requests)) for _, requests in itertools.groupby(server.callers)] == [4, 3]
