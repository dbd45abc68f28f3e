"""How a retry waits for a running attempt. TestMiddleware in sdk/conformance has the shared cases."""

import asyncio
import time

import pytest
from support import Nodes, ok, problem
from test_asgi import Server


def running(**fields):
    return problem(409, "IN_PROGRESS", "not_applied", **fields)


def finished():
    return ok(status="duplicate", result="done")


def test_the_default_wait_ends_after_a_few_calls():
    server = Server(None, Nodes(begin=[running()]))
    assert server.run() == 409
    assert 2 <= len(server.nodes.calls()) <= 6


def test_a_stalled_cluster_does_not_use_up_the_wait():
    server = Server(None, Nodes(begin=[lambda _: time.sleep(0.1) or running(), finished()]), wait=0.05)
    assert server.run() == 200


def test_a_waiting_webhook_sends_its_body_once():
    server = Server(None, Nodes(begin=[running(), finished()]), key=lambda *_: "id")
    assert asyncio.run(server.post(event={"type": "http.request", "body": b"the event"})) == 200
    assert ["the event" in body.values() for body in server.nodes.bodies("begin")] == [True, False]


@pytest.mark.parametrize("reason", ["turned off", "stopped", "disconnected"])
def test_a_retry_does_not_wait(reason):
    nodes = Nodes(begin=[running(stopped=reason == "stopped"), finished()])
    server = Server(None, nodes, wait=0 if reason == "turned off" else 3600)
    if reason == "disconnected":
        server.disconnect.set()
    assert server.run() == 409
    assert nodes.calls() == ["begin"]
