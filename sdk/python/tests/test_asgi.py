"""What is particular to ASGI. TestMiddleware in sdk/conformance has the shared cases."""

import asyncio

import kvonce
import pytest
from kvonce.asgi import IdempotencyMiddleware
from support import Nodes, granted, ok, problem


async def respond(send, headers=(), status=201):
    await send({"type": "http.response.start", "status": status, "headers": iter(headers)})
    await send({"type": "http.response.body", "body": b"done"})


class Server:
    def __init__(self, app, nodes=None, **options):
        self.nodes, self.sent = nodes or Nodes(), []
        defaults = {"client": self.nodes.client(kvonce.AsyncClient), "service": "s", "principal": lambda _: ""}
        self.middleware = IdempotencyMiddleware(app, **defaults | options)

    async def post(self, *headers, event=None, **scope):
        async def receive():
            return event or {"type": "http.request"}

        async def send(event):
            self.sent.append(event)

        scope |= {"type": "http", "method": "POST", "path": "/", "headers": [(b"idempotency-key", b"k"), *headers]}
        await self.middleware(scope, receive, send)
        return self.sent[0]["status"] if self.sent else None


def test_background_work_starts_after_the_response_and_cannot_fail_it():
    async def app(scope, receive, send):
        await respond(send)
        assert [event.get("body") for event in server.sent] == [None, b"done"]
        raise ZeroDivisionError

    server = Server(app)
    with pytest.raises(ZeroDivisionError):
        asyncio.run(server.post())
    assert server.nodes.calls() == ["begin", "complete"]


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


def test_losing_the_lease_cancels_the_handler():
    async def app(scope, receive, send):
        await asyncio.Event().wait()

    # A renewal is due at once, and is rejected only after the handler has started.
    nodes = Nodes(begin=[granted()], extend=[problem(409, "FENCED", "not_applied")])
    with pytest.MonkeyPatch.context() as patch:
        delays = [0.0, 1.0]
        patch.setattr(kvonce._lease.Lease, "until_renewal", lambda _: delays.pop() if delays else 1.0)
        server = Server(app, nodes)
        assert asyncio.run(asyncio.wait_for(server.post(), 60)) == 504
    assert b"NOT_RECORDED" in server.sent[1]["body"]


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


@pytest.mark.parametrize("placeholder", ["None", "undefined", "null"])
def test_a_placeholder_principal_is_not_shared(placeholder):
    server = Server(None, principal=lambda _: placeholder)
    with pytest.raises(ValueError, match=f"principal returned '{placeholder}', .* authenticate"):
        asyncio.run(server.post())
    assert server.nodes.calls() == []


@pytest.mark.parametrize("options", [{}, {"key": lambda *_: "id"}])
@pytest.mark.parametrize("status", [201, 500])
def test_the_log_omits_the_principal(caplog, options, status):
    async def app(scope, receive, send):
        await respond(send, status=status)

    denied = [problem(403, "NOT_ALLOWED", "refused")]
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
