"""Uses of the ASGI middleware that could repeat or lose a side effect."""

import asyncio

import kvonce
import pytest
from fastapi import FastAPI
from fastapi.responses import StreamingResponse
from support import Nodes, ok, problem
from test_asgi import Server, respond


def responding(status):
    return lambda _, __, send: respond(send, status=status)


@pytest.mark.parametrize(
    ("status", "options", "freed"),
    [
        (408, {}, False),
        (425, {}, False),
        (429, {}, False),
        (408, {"refusals": [408]}, True),
        (429, {"refusals": [429]}, True),
        (429, {"rerunnable": True}, True),
    ],
)
def test_statuses_that_ask_for_a_retry(caplog, status, options, freed):
    server = Server(responding(status), **options)
    assert (server.run(), server.run()) == (status, status)
    assert [body.get("not_sent", False) for body in server.nodes.bodies("abandon")] == [freed, freed]
    assert ("rate limiter" in caplog.text) == (status == 429 and not freed)


@pytest.mark.parametrize(
    ("status", "options", "ending"),
    [
        (404, {}, "abandon"),
        (422, {"rerunnable": True}, "abandon"),
        (200, {}, "complete"),
        (402, {}, "complete"),
        (404, {"principal": lambda _: "alice"}, "complete"),
        (404, {"key": None}, "complete"),
    ],
)
def test_a_rejected_webhook_is_a_failure(status, options, ending):
    server = Server(responding(status), **{"key": lambda *_: "id"} | options)
    assert server.run() == status
    assert server.nodes.calls() == ["begin", ending]


def test_a_handler_that_outlives_an_outer_timeout_causes_one_warning(caplog):
    async def main():
        proceed = asyncio.Event()

        async def app(scope, receive, send):
            timeout.reschedule(0)
            await proceed.wait()
            await respond(send)

        client = Nodes().client(kvonce.AsyncClient, timeout=60)
        server = Server(app, client=client)
        for _ in range(2):
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(None) as timeout:
                    await server.post()
        proceed.set()
        await client.aclose()

    asyncio.run(main())
    assert caplog.text.count("set timeouts on the handler's own calls") == 1


def second_instance(app):
    return Server(app, Nodes(begin=[problem(409, "IN_PROGRESS", "not_applied")])).middleware


def test_mounted_twice(caplog):
    async def app(scope, receive, send):
        assert (await receive())["body"] == b"order"
        await respond(send)

    other = Server(second_instance(app), service="other")
    server = Server(other.middleware)
    assert asyncio.run(server.post(event={"type": "http.request", "body": b"order"})) == 201
    assert server.nodes.calls() == other.nodes.calls() == ["begin", "complete"]
    assert "mounted twice" in caplog.text


def test_an_outer_instance_cannot_make_a_handler_rerunnable():
    server = Server(second_instance(None), rerunnable=True)
    with pytest.raises(ValueError, match="only the outer instance is rerunnable"):
        server.run()
    assert server.nodes.calls() == ["begin", "abandon"]


def test_an_outer_instance_cannot_add_a_refusal():
    server = Server(Server(responding(429)).middleware, refusals=[429])
    with pytest.raises(ValueError, match="more refusals"):
        server.run()
    assert [body.get("not_sent") for body in server.nodes.bodies("abandon")] == [True]


def test_a_background_task_does_not_bypass_the_middleware():
    later = Server(None, Nodes(begin=[ok(status="duplicate", result="stored")]))

    async def app(scope, receive, send):
        await respond(send)
        await later.post()

    Server(app).run()
    assert later.body() == b"stored"


@pytest.mark.parametrize(("status", "code"), [(401, "UNAUTHENTICATED"), (403, "NOT_ALLOWED")])
def test_a_response_is_stored_after_access_is_restored(status, code):
    async def main():
        assert await server.post() == 504
        server.nodes.requests.clear()
        server.nodes.scripts["complete"] = [ok(status="processed")]
        await server.middleware._client.aclose()

    server = Server(responding(201), Nodes(complete=[problem(status, code, "refused")]))
    asyncio.run(main())
    assert [body["result"][-4:] for body in server.nodes.bodies("complete")] == ["done"]


@pytest.mark.parametrize(("inner", "streams"), [(True, True), (True, False), (False, True)])
def test_inner_middleware_that_can_hide_a_failed_stream_causes_a_warning(caplog, inner, streams):
    app = FastAPI()
    app.post("/")(lambda: StreamingResponse(iter(["paid"])) if streams else "paid")
    if inner:
        app.middleware("http")(lambda request, call_next: call_next(request))
    assert asyncio.run(Server(app).post(query_string=b"")) == 200
    assert ("before any other" in caplog.text) == (inner and streams)
