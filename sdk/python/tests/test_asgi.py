"""What is particular to ASGI. TestMiddleware in sdk/conformance has the shared cases."""

import asyncio
import base64
import hashlib
import json
import time

import kvonce
import pytest
from kvonce.asgi import ANONYMOUS, IdempotencyMiddleware
from support import Nodes, granted, ok, problem


async def respond(send, headers=(), status=201):
    await send({"type": "http.response.start", "status": status, "headers": iter(headers)})
    await send({"type": "http.response.body", "body": b"done"})


class Server:
    def __init__(self, app, nodes=None, **options):
        self.nodes, self.sent = nodes or Nodes(), []
        self.disconnect = asyncio.Event()
        defaults = {"client": self.nodes.client(kvonce.AsyncClient), "service": "s", "principal": lambda _: ANONYMOUS}
        self.middleware = IdempotencyMiddleware(app, **defaults | options)

    async def post(self, *headers, event=None, **scope):
        unread = [event or {"type": "http.request"}]

        async def receive():
            if unread:
                return unread.pop()
            await self.disconnect.wait()
            return {"type": "http.disconnect"}

        scope |= {"type": "http", "method": "POST", "headers": [(b"idempotency-key", b"k"), *headers]}
        await self.middleware({"path": "/"} | scope, receive, self.send)
        return self.sent[0]["status"] if self.sent else None

    async def send(self, event):
        self.sent.append(event)

    def body(self):
        return b"".join(event.get("body", b"") for event in self.sent)

    def run(self):
        return asyncio.run(asyncio.wait_for(self.post(), 60))


async def until(condition):
    while not condition():  # noqa: ASYNC110 - the log and the scripted nodes have no event
        await asyncio.sleep(0.001)


async def start_stream(send, headers=()):
    await send({"type": "http.response.start", "status": 200, "headers": headers})
    await send({"type": "http.response.body", "body": b"first,", "more_body": True})


def test_background_work_starts_after_the_response_and_cannot_fail_it(caplog):
    async def app(scope, receive, send):
        await respond(send)
        assert [event.get("body") for event in server.sent] == [None, b"done"]
        raise ZeroDivisionError

    server = Server(app)
    with pytest.raises(ZeroDivisionError):
        asyncio.run(server.post())
    assert server.nodes.calls() == ["begin", "complete"]
    assert "failed after its response was complete, and retries get that response: ZeroDivisionError" in caplog.text


def test_the_handler_survives_a_server_that_cancels_it():
    async def main():
        started, proceed, completed = asyncio.Event(), asyncio.Event(), asyncio.Event()

        async def app(scope, receive, send):
            started.set()
            await proceed.wait()
            await respond(send)

        server = Server(app, Nodes(complete=[lambda _: completed.set() or ok(status="processed")]))
        request = asyncio.create_task(server.post())
        await started.wait()
        request.cancel()
        await asyncio.wait([request])
        proceed.set()
        await asyncio.wait_for(completed.wait(), 60)
        assert server.nodes.bodies("complete")[0]["result"].endswith("\r\n\r\ndone")

    asyncio.run(main())


@pytest.mark.parametrize("hangs", [False, True])
def test_closing_the_client_waits_for_the_background_work_of_a_cancelled_request(caplog, hangs):
    async def main():
        responded, finished = asyncio.Event(), asyncio.Event()

        async def app(scope, receive, send):
            await respond(send)
            responded.set()
            await asyncio.sleep(3600 if hangs else 0.1)
            finished.set()

        client = Nodes().client(kvonce.AsyncClient, timeout=60)
        request = asyncio.create_task(Server(app, client=client).post())
        await responded.wait()
        request.cancel()
        if hangs:
            client._cluster.timeout = 0.01
        await client.aclose()
        assert finished.is_set() != hangs
        assert ("closing the client while" in caplog.text) == hangs

    asyncio.run(main())


UNCERTAIN, FENCED = problem(409, "UNCERTAIN", "unknown"), problem(409, "FENCED", "not_applied")


@pytest.fixture
def expire(monkeypatch):
    """Return a function that moves the clock of leases past their end, as a blocked loop would."""

    class Clock:
        offset = 0

        def monotonic(self):
            return time.monotonic() + self.offset

    clock = Clock()
    monkeypatch.setattr(kvonce._inbox.lease, "time", clock)
    monkeypatch.setattr(kvonce._inbox.lease.Lease, "until_renewal", lambda _: 0.001)
    monkeypatch.setattr("kvonce._middleware.lease._MAX_RENEWAL_PAUSE", 0.001)
    return lambda: setattr(clock, "offset", 1000)


@pytest.mark.parametrize("renewal", [granted(), UNCERTAIN])
def test_a_handler_that_outlives_its_lease_is_recorded(expire, caplog, renewal):
    async def app(scope, receive, send):
        expire()
        await until(lambda: "lost the lease" in caplog.text and server.nodes.calls().count("extend") > 5)
        await respond(send)

    server = Server(app, Nodes(extend=[renewal]), grace=0.001)
    assert server.run() == 201
    assert server.nodes.bodies("complete")[0]["result"].endswith("done")


def test_a_handler_without_a_lease_is_cancelled_when_it_is_fenced(expire, caplog):
    async def app(scope, receive, send):
        expire()
        await asyncio.Event().wait()

    server = Server(app, Nodes(extend=[granted(), FENCED]), rerunnable=True)
    assert server.run() == 504
    assert b"NOT_RECORDED" in server.sent[1]["body"]
    assert "another attempt has taken over" in caplog.text


@pytest.mark.parametrize("chunk", [None, bytes(1 << 20)], ids=["slow", "fast"])
def test_a_stream_without_a_caller_is_ended_and_not_stored(caplog, chunk):
    async def app(scope, receive, send):
        await start_stream(send)
        server.disconnect.set()
        try:
            while chunk:
                await send({"type": "http.response.body", "body": chunk, "more_body": True})
            await receive()
            await receive()
        finally:
            await send({"type": "http.response.body"})

    server = Server(app, grace=0.01)
    server.run()
    assert server.nodes.calls() == ["begin", "abandon"]
    assert "the caller has disconnected" in caplog.text


@pytest.mark.parametrize("streams", [True, False])
def test_a_slow_handler_is_logged_and_finishes(caplog, streams):
    async def app(scope, receive, send):
        await start_stream(send) if streams else server.disconnect.set()
        await until(lambda: "still running" in caplog.text)
        await asyncio.sleep(0.05)
        await (send({"type": "http.response.body", "body": b"done"}) if streams else respond(send))

    server = Server(app, grace=0.01)
    server.run()
    assert server.nodes.bodies("complete")[0]["result"].endswith("done")


def test_a_handler_that_has_sent_only_its_headers_is_not_cancelled(caplog):
    async def app(scope, receive, send):
        await send({"type": "http.response.start", "status": 201})
        server.disconnect.set()
        await until(lambda: "still running" in caplog.text)
        await asyncio.sleep(0.05)
        await send({"type": "http.response.body", "body": b"done"})

    server = Server(app, grace=0.01)
    server.run()
    assert server.nodes.calls() == ["begin", "complete"]


@pytest.mark.parametrize("outcome", ["recorded", "fenced", "half-closed"])
def test_a_large_stream_is_passed_on_except_for_its_end(caplog, outcome):
    chunks = [b"first,", *(bytes([i]) * (1 << 20) for i in range(20))]

    async def app(scope, receive, send):
        await start_stream(send)
        if outcome == "half-closed":
            server.disconnect.set()
        for chunk in chunks[1:]:
            await send({"type": "http.response.body", "body": chunk, "more_body": True})
        assert 11 << 20 < len(server.body()) < 20 << 20
        await send({"type": "http.response.body"})

    server = Server(app, Nodes(complete=[FENCED]) if outcome == "fenced" else Nodes())
    assert server.run() == 200
    digest = hashlib.sha256(b"".join(chunks)).digest()
    assert base64.b64encode(digest).decode() in server.nodes.bodies("complete")[0]["result"]
    assert hashlib.sha256(server.body()).digest() == digest
    assert not server.sent[-1].get("more_body", False)
    assert ("cannot store the response" in caplog.text) == (outcome == "fenced")


@pytest.mark.parametrize(("fault", "endless"), [("error", False), ("stall", False), ("stall", True)])
def test_a_large_stream_outlasts_a_failed_write_and_is_left_unfinished(caplog, fault, endless):
    class Faulty(Server):
        async def send(self, event):
            self.sent.append(event)
            if len(self.sent) == 2:
                if fault == "error":
                    raise ConnectionResetError
                await asyncio.Event().wait()

    async def app(scope, receive, send):
        await start_stream(send)
        for _ in range(2):
            await send({"type": "http.response.body", "body": bytes(9 << 20), "more_body": True})
        await (asyncio.Event().wait() if endless else send({"type": "http.response.body"}))

    server = Faulty(app, grace=0.01)
    server.run()
    assert server.nodes.calls() == ["begin", "abandon" if endless else "complete"]
    assert len(server.sent) == 2
    assert ("stopped reading" in caplog.text) == (fault == "stall")


def test_a_stream_that_fails_is_not_sent():
    async def app(scope, receive, send):
        await start_stream(send)
        raise ZeroDivisionError

    server = Server(app)
    with pytest.raises(ZeroDivisionError):
        server.run()
    assert server.sent == []


def test_a_body_shorter_than_its_content_length_is_not_stored(caplog):
    server = Server(lambda _, __, send: respond(send, [(b"content-length", b"5")]))
    server.run()
    assert "was not stored: the response is incomplete" in caplog.text
    assert server.nodes.calls() == ["begin", "abandon"]


def test_nothing_bypasses_the_buffer_or_adds_a_stored_header():
    async def app(scope, receive, send):
        assert scope["extensions"] == {"tls": {}}
        await respond(send, [(b"location", b"/a\r\nSet-Cookie: b")])

    server = Server(app)
    asyncio.run(server.post(extensions={"http.response.pathsend": {}, "tls": {}}))
    assert "\r\nLocation: /a  Set-Cookie: b\r\n" in server.nodes.bodies("complete")[0]["result"]


def test_an_incomplete_request_does_not_reach_the_cluster():
    server = Server(None)
    assert asyncio.run(server.post(event={"type": "http.disconnect"})) is None
    assert asyncio.run(server.post((b"content-length", b"10"))) == 500
    assert b"BODY_CONSUMED" in server.sent[1]["body"]
    assert server.nodes.calls() == []


def test_a_missing_principal_is_not_shared():
    async def nobody(scope):
        return None

    with pytest.raises(TypeError, match="principal must return a str, not NoneType; authenticate"):
        asyncio.run(Server(None, principal=nobody).post())


@pytest.mark.parametrize("principal", ["None", "None:None", "None-null"])
def test_a_placeholder_principal_is_not_shared(principal):
    server = Server(None, principal=lambda _: principal)
    with pytest.raises(ValueError, match=r"principal returned 'None', .* authenticate"):
        asyncio.run(server.post())
    assert server.nodes.calls() == []


@pytest.mark.parametrize("options", [{}, {"key": lambda *_: "id"}])
def test_an_empty_principal_is_not_shared(options):
    server = Server(lambda _, __, send: respond(send), principal=lambda _: "", **options)
    with pytest.raises(ValueError, match=r"principal returned an empty string; authenticate .*kvonce.asgi.ANONYMOUS"):
        server.run()
    assert server.nodes.calls() == []


@pytest.mark.parametrize(
    ("principal", "options", "key"),
    [
        (ANONYMOUS, {}, "request 0:,4:POST,1:/,1:k,"),
        (ANONYMOUS, {"key": lambda *_: "id"}, "id"),
    ],
)
def test_public_endpoints_and_webhooks_have_the_keys_of_the_empty_principal(principal, options, key):
    server = Server(lambda _, __, send: respond(send), principal=lambda _: principal, **options)
    assert server.run() == 201
    assert server.nodes.requests[0].url.path == f"/v1/inbox/begin/s/{key}"


def test_a_permanently_rejected_request_gets_a_status_that_callers_do_not_retry():
    server = Server(None, Nodes(begin=[problem(409, "DEAD", "not_applied")]))
    assert server.run() == 422
    assert json.loads(server.body())["code"] == "DEAD"


@pytest.mark.parametrize("principal", ["null@example.com", "nil-smith", "annulled:1", "nilé"])
def test_a_principal_may_contain_the_word_of_a_placeholder(principal):
    assert Server(lambda _, __, send: respond(send), principal=lambda _: principal).run() == 201


def test_a_principal_with_a_placeholder_field_causes_one_warning(caplog):
    server = Server(lambda _, __, send: respond(send), principal=lambda _: "None:sk_secret")
    assert (server.run(), server.run()) == (201, 201)
    assert caplog.text.count("the placeholder 'None'") == 1
    assert "sk_secret" not in caplog.text


def test_a_request_that_is_not_selected_passes_through():
    server = Server(lambda _, __, send: respond(send), applies_to=lambda path: path != "/")
    assert (server.run(), server.nodes.calls()) == (201, [])


# Servers differ in whether the path includes the root path.
@pytest.mark.parametrize(
    ("root", "path"), [("", "/charges"), ("/api", "/api/charges"), ("/api", "/charges"), ("/c", "/charges")]
)
def test_requests_are_selected_by_the_path_of_their_route(root, path):
    server = Server(lambda _, __, send: respond(send), applies_to=lambda path: path == "/charges")
    asyncio.run(server.post(root_path=root, path=path))
    assert server.nodes.calls() == ["begin", "complete"]


@pytest.mark.parametrize("options", [{}, {"key": lambda *_: "id"}])
@pytest.mark.parametrize("status", [201, 500])
def test_the_log_omits_the_principal(caplog, options, status):
    async def app(scope, receive, send):
        await respond(send, status=status)

    denied = [problem(400, "INVALID_ARGUMENT", "refused")]
    server = Server(app, Nodes(complete=denied, abandon=denied), principal=lambda _: "sk_secret", **options)
    asyncio.run(server.post())
    assert "3:***," in caplog.text
    assert "sk_secret" not in caplog.text


@pytest.mark.parametrize(("options", "status"), [({}, 410), ({"key": lambda *_: "id"}, 200)])
def test_an_expired_response(options, status):
    server = Server(None, Nodes(begin=[ok(status="duplicate_result_gone")]), **options)
    assert asyncio.run(server.post()) == status
    assert (b"idempotent-replayed", b"true") in server.sent[0]["headers"]


def test_an_operators_result_is_the_body():
    server = Server(None, Nodes(begin=[ok(status="duplicate", result="by hand")]))
    assert asyncio.run(server.post()) == 200
    assert server.sent[1]["body"] == b"by hand"


@pytest.mark.parametrize(
    "options",
    [{"client": Nodes().client()}, {"principal": "alice"}, {"key": respond}, {"required": "POST"}, {"max_request": 0}],
)
def test_invalid_options_are_named(options):
    with pytest.raises(kvonce.InvalidArgumentError, match=next(iter(options))):
        Server(None, **options)
