"""Common mistakes are harmless, or get an error that says what to do."""

import asyncio
import json
import pickle
from datetime import timedelta

import celery
import httpx
import kvonce
import pytest
from support import Nodes, ok, problem


@pytest.mark.parametrize("succeeded", [False, True])
def test_a_transaction_result_is_true_only_if_it_succeeded(succeeded):
    assert bool(kvonce.TxnResult(succeeded, (), 1)) is succeeded


def test_a_window_in_milliseconds_is_rejected(kind):
    client = Nodes().client(kind)
    with pytest.raises(kvonce.InvalidArgumentError, match=r"seconds, not milliseconds.* 1000 days"):
        client.once("c", "k", pytest.fail, idempotency_window=86_400_000)
    for window in (90 * 86_400, timedelta(days=1000)):
        assert client.once("c", "k", lambda _: 1, idempotency_window=window) == 1


@pytest.mark.parametrize(("field", "option"), [("lease_ms", "lease"), ("span_ms", "idempotency_window")])
def test_an_error_about_a_field_names_the_option(field, option):
    reply = httpx.Response(400, json={"code": "INVALID_ARGUMENT", "outcome": "refused", "detail": f"bad {field}"})
    with pytest.raises(kvonce.InvalidArgumentError, match=f"option {option}, which is in seconds"):
        Nodes(begin=[reply]).client().once("c", "k", pytest.fail)


def test_an_uncertain_error_has_the_command_that_resolves_it(kind):
    nodes = Nodes(begin=[problem(409, "UNCERTAIN", "unknown")])
    with pytest.raises(kvonce.UncertainError, match="kvclient inbox resolve billing 'order 1'"):
        nodes.client(kind).once("billing", "order 1", pytest.fail)


def test_a_bom_is_removed_from_the_token():
    nodes = Nodes(ok(value=1))
    nodes.client(token="\ufeffs3cret\n").increment("k")
    assert nodes.requests[0].headers["Authorization"] == "Bearer s3cret"


def test_the_grpc_port_is_recognized(clock):
    nodes = Nodes(httpx.RemoteProtocolError("illegal request line"))  # what httpx makes of an HTTP/2 frame
    with pytest.raises(kvonce.UnavailableError, match="gRPC port, use its HTTP port"):
        nodes.client(timeout=10).get("k")


def test_pickle_causes_one_warning(caplog):
    client = Nodes().client()
    for serializer, warnings in ((json, 0), (pickle, 1), (pickle, 1)):
        assert client.once("c", "k", lambda _: 1, serializer=serializer) == 1
        assert caplog.text.count("can run code") == warnings


@pytest.mark.parametrize(
    ("options", "warns"), [({}, True), ({"rerunnable": True}, False), ({"idempotency_window": 3600}, False)]
)
def test_a_cancellation_that_leaves_the_message_uncertain_names_shield(caplog, options, warns):
    async def charge(_):
        asyncio.current_task().cancel()
        await asyncio.Event().wait()

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(Nodes().client(kvonce.AsyncClient).once("c", "k", charge, **options))
    assert ("shield=True" in caplog.text) is warns


@pytest.mark.parametrize(
    ("settings", "options", "warnings"),
    [
        ({}, {}, 0),
        ({}, {"time_limit": 60}, 1),
        ({"task_time_limit": 60}, {}, 1),
        ({}, {"time_limit": 60, "soft_time_limit": 60}, 1),
        ({"task_soft_time_limit": 50}, {"time_limit": 60}, 0),
    ],
)
def test_a_celery_task_with_only_a_hard_time_limit_causes_one_warning(request, caplog, settings, options, warnings):
    app = celery.Celery(broker="memory://", set_as_current=False)
    app.conf.update(settings)

    @app.task(name=request.node.name, acks_late=True, shared=False, **options)
    def invoice():
        return Nodes().client().once("c", "k", lambda _: "sent")

    assert [invoice(), invoice()] == ["sent", "sent"]
    assert caplog.text.count("set a lower soft_time_limit") == warnings
