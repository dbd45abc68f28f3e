import asyncio
import hashlib
import inspect

import kvonce
import pytest
from support import BUSY, RESET, Nodes, ok, problem

IN_PROGRESS = problem(409, "IN_PROGRESS", "not_applied", action="retry", retry_after_ms=60_000)


def raising(error):
    def fn(attempt):
        raise error

    return fn


def never(attempt):
    pytest.fail("the function must not run")


def test_the_first_delivery_gets_what_duplicates_get(kind):
    nodes = Nodes()
    first = nodes.client(kind).once("c", "k", lambda attempt: (attempt.fence, {1: "é\ud800"}, 2**64, None))
    [completion] = nodes.bodies("complete")
    nodes.scripts["begin"] = [ok(status="duplicate", result=completion["result"])]
    assert first == nodes.client(kind).once("c", "k", never) == [7, {"1": "é\ud800"}, 2**64, None]


def test_the_decorator_derives_the_message_from_the_arguments():
    nodes = Nodes()

    @nodes.client().once("c", key=lambda event, *, raw: event["id"], fingerprint=lambda event, *, raw: raw)
    def handle(event, *, raw):
        return kvonce.current_attempt().idempotency_key

    assert handle({"id": "e1"}, raw=b"content") == "kvonce-abc"
    assert nodes.requests[0].url.path == "/v1/inbox/begin/c/e1"
    assert nodes.bodies("begin")[0]["fingerprint"] == hashlib.sha256(b"content").hexdigest()
    assert list(inspect.signature(handle).parameters) == ["event", "raw"]
    with pytest.raises(LookupError):
        kvonce.current_attempt()


def test_a_raw_fingerprint_is_not_hashed():
    nodes = Nodes()
    nodes.client().once("c", "k", lambda _: None, fingerprint=kvonce.RawFingerprint("f"))
    assert nodes.bodies("begin")[0]["fingerprint"] == "66"


def test_a_body_too_large_to_send_is_still_fingerprinted():
    nodes, body = Nodes(), b"x" * (2 << 20)
    nodes.client().once("c", "k", lambda _: None, body=body)
    assert len(nodes.requests[0].content) < 1000
    assert nodes.bodies("begin")[0]["fingerprint"] == hashlib.sha256(body).hexdigest()


def test_a_rerunnable_attempt_has_the_key_that_the_cluster_would_derive():
    nodes = Nodes(begin=[ok(status="granted", fence=1, attempts=1, lease_ms=600_000, downstream_key="")])
    key = nodes.client().once("c", "é" * 200, lambda attempt: attempt.idempotency_key, rerunnable=True)
    assert key == "kvonce-2209c7d2150438001837b93ae18da16c"


@pytest.mark.parametrize(
    ("options", "error", "span", "call", "not_sent"),
    [
        ({}, OSError("boom"), 0, "abandon", None),
        ({}, KeyboardInterrupt("boom"), 0, "abandon", None),
        ({"idempotency_window": 3600}, OSError("boom"), 3_600_000, "release", None),
        ({"rerunnable": True}, OSError("boom"), None, "abandon", True),
        ({}, kvonce.NotSent("boom"), 0, "abandon", True),
        ({"idempotency_window": 3600}, kvonce.NotSent("boom"), 3_600_000, "abandon", True),
    ],
)
def test_a_failure_ends_the_grant_according_to_the_mode(kind, options, error, span, call, not_sent):
    # Reporting fails too, which must neither replace the exception nor trigger another call.
    nodes = Nodes(**{call: [problem(501, "UNKNOWN_COMMAND", "not_applied")]})
    with pytest.raises(type(error)) as caught:
        nodes.client(kind).once("c", "k", raising(error), **options)
    assert caught.value is error
    assert nodes.calls() == ["begin", call]
    [begin], [end] = nodes.bodies("begin"), nodes.bodies(call)
    assert (begin.get("external", False), begin.get("span_ms")) == (span is not None, span)
    assert (end["fence"], end["reason"], end.get("not_sent")) == (7, f"{type(error).__name__}: boom", not_sent)


@pytest.mark.parametrize(
    ("text", "reason"), [("", "OSError"), ("é" * 600, "OSError: " + "é" * 507), ("\ud800", "OSError: ?")]
)
def test_the_reason_is_short_valid_and_not_empty(text, reason):
    nodes = Nodes()
    with pytest.raises(OSError, match=text or None):
        nodes.client().once("c", "k", raising(OSError(text)))
    assert nodes.bodies("abandon")[0]["reason"] == reason


def test_a_nested_error_cannot_acknowledge_the_outer_message(kind):
    inner = Nodes(begin=[ok(status="duplicate_result_gone", action="ack")]).client()
    with pytest.raises(kvonce.HandlerError) as caught:
        Nodes().client(kind).once("c", "outer", lambda _: inner.once("c", "inner", never))
    assert (caught.value.action, caught.value.outcome, caught.value.__cause__.action) == ("retry", "unknown", "ack")


def test_a_nested_not_sent_does_not_vouch_for_the_outer_function(kind):
    nodes, error = Nodes(), kvonce.NotSent()
    for _ in range(2):  # the exception object may be reused
        with pytest.raises(kvonce.NotSent):
            nodes.client(kind).once("c", "outer", lambda _: nodes.client().once("c", "inner", raising(error)))
    assert [body.get("not_sent") for body in nodes.bodies("abandon")] == [True, None, True, None]


def test_an_unawaited_coroutine_is_not_recorded_as_a_result():
    async def forgets_await(attempt):
        return asyncio.sleep(0)

    nodes = Nodes()
    with pytest.raises(TypeError, match="coroutine"):
        nodes.client().once("c", "k", lambda _: asyncio.sleep(0))
    with pytest.raises(TypeError, match="coroutine"):
        asyncio.run(nodes.client(kvonce.AsyncClient).once("c", "k", forgets_await))
    assert nodes.calls() == ["begin", "abandon"] * 2


@pytest.mark.parametrize(
    ("result", "rejections"),
    [
        (object(), []),
        (float("nan"), []),
        ("big", [problem(413, "RESULT_TOO_LARGE", "not_applied")]),
        ("big", [RESET, problem(413, "REQUEST_TOO_LARGE", "refused")]),
    ],
)
def test_an_unstorable_result_still_completes_the_message(kind, result, rejections):
    nodes = Nodes(complete=[*rejections, ok(status="processed")])
    with pytest.raises(kvonce.ResultUnavailableError) as caught:
        nodes.client(kind).once("c", "k", lambda _: result)
    assert (caught.value.outcome, caught.value.action) == ("applied", "ack")
    assert nodes.bodies("complete")[-1] == {"fence": 7, "result": ""}


@pytest.mark.parametrize(
    ("reply", "error", "action"),
    [
        (ok(status="duplicate", result=""), kvonce.ResultUnavailableError, "ack"),
        (ok(status="duplicate", result="not JSON"), kvonce.ResultUnavailableError, "ack"),
        (ok(status="duplicate_result_gone", result=""), kvonce.ResultUnavailableError, "ack"),
        (ok(status="from_the_future", result="1", action="ack"), kvonce.KvonceError, "retry"),
        (problem(422, "CONFLICT", "refused", action="dead_letter"), kvonce.ConflictError, "dead_letter"),
        (problem(409, "UNCERTAIN", "unknown"), kvonce.UncertainError, "retry"),
    ],
)
def test_a_delivery_without_a_grant_or_result_raises(kind, reply, error, action):
    nodes = Nodes(begin=[RESET, reply])
    with pytest.raises(error) as caught:
        nodes.client(kind).once("c", "k", never)
    assert (type(caught.value), caught.value.action) == (error, action)
    first, retry = nodes.bodies("begin")
    assert first == retry


def test_a_paused_consumer_is_reported_at_once(clock):
    with pytest.raises(kvonce.UnavailableError, match="INBOX_FULL"):
        Nodes(begin=[problem(503, "INBOX_FULL", "not_applied")]).client().once("c", "k", never)
    assert clock.now == 0


@pytest.mark.parametrize(
    "reply",
    [BUSY, problem(401, "UNAUTHENTICATED", "refused"), problem(409, "FENCED", "not_applied"), ok(status="new")],
)
def test_an_unconfirmed_completion_has_an_unknown_outcome(clock, reply):
    nodes = Nodes(complete=[reply])
    with nodes.client(timeout=5) as client, pytest.raises(kvonce.KvonceError) as caught:
        client.once("c", "k", lambda _: 1)
    assert (caught.value.outcome, caught.value.action) == ("unknown", "retry")
    assert set(nodes.calls()) == {"begin", "complete"}


def test_a_duplicate_waits_for_the_concurrent_result(kind):
    nodes = Nodes(begin=[IN_PROGRESS, IN_PROGRESS, ok(status="duplicate", result="null")])
    assert nodes.client(kind).once("c", "k", never) is None


@pytest.mark.parametrize(("options", "waited"), [({}, 10), ({"wait": 0}, 0), ({"wait": 60}, 60)])
def test_a_duplicate_stops_waiting(clock, options, waited):
    with pytest.raises(kvonce.InProgressError) as caught:
        Nodes(begin=[IN_PROGRESS]).client(timeout=10).once("c", "k", never, **options)
    assert (clock.now, caught.value.retry_after) == (pytest.approx(waited), 60)


@pytest.mark.parametrize(
    "fn",
    [
        lambda _: [asyncio.sleep(0), asyncio.sleep(0)],
        lambda _: {"receipt": asyncio.sleep(0)},
        lambda _: map(never, [1]),
    ],
)
def test_a_result_that_contains_unstarted_work_is_not_acknowledged(kind, fn):
    nodes = Nodes()
    with pytest.raises(TypeError, match="instead of finishing its work"):
        nodes.client(kind).once("c", "k", fn)
    assert nodes.calls() == ["begin", "abandon"]


@pytest.mark.parametrize("succeeded", [True, False])
def test_a_receipt_keeps_the_comparisons_result_after_its_own_has_expired(succeeded):
    expired = ok(status="duplicate_result_gone", result="", txn={"succeeded": succeeded, "ops": [], "revision": 9})
    receipt = Nodes(process=[expired]).client().process("c", "k")
    assert (receipt.txn.succeeded, receipt.txn.results) == (succeeded, ())
