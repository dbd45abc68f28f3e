import asyncio
import pickle
import ssl

import httpx
import kvonce
import pytest
from support import BUSY, DECIDED, REFUSED, RESET, URLS, Nodes, frozen, ok, problem

AMBIGUOUS = {
    "reset": RESET,
    "read timeout": httpx.ReadTimeout("timed out"),
    "504": problem(504, "TIMEOUT", "unknown"),
    "truncated": httpx.Response(200, content=b'{"value":'),
    "foreign success": ok(hello="world"),
    "proxy page": httpx.Response(502, html="<h1>Bad Gateway</h1>"),
    "proxy JSON": httpx.Response(503, json={"code": "NO_UPSTREAM"}),
    "redirect": httpx.Response(307, headers={"Location": "http://127.0.0.1:9/"}),
}
ambiguous = pytest.mark.parametrize("first", AMBIGUOUS.values(), ids=AMBIGUOUS)
UNRECORDED = [
    problem(401, "UNAUTHENTICATED", "refused"),
    problem(403, "NOT_ALLOWED", "not_applied"),
    problem(507, "INBOX_FULL", "refused"),
]


def salt_of(request):
    """Return what identifies a write in both its request and its ticket."""
    return request.url.params["salt"]


@ambiguous
@pytest.mark.parametrize("key", [None, "mine"])
def test_a_retry_is_identical_and_goes_to_another_node(kind, first, key):
    nodes = Nodes(first, ok(value=5))
    assert nodes.client(kind).increment("n", idempotency_key=key) == 5
    one, two = nodes.requests
    assert one.url.raw_path == two.url.raw_path
    assert one.headers.get("Idempotency-Key") == two.headers.get("Idempotency-Key") == key
    assert {one.url.port} < {one.url.port, two.url.port} < {1, 2, 3}


@ambiguous
@pytest.mark.parametrize("later", [BUSY, REFUSED, *UNRECORDED])
def test_a_later_rejection_leaves_the_outcome_unknown(clock, first, later):
    nodes = Nodes(first, later)
    with pytest.raises(kvonce.OutcomeUnknownError) as caught:
        nodes.client(timeout=10).increment("n")
    assert caught.value.outcome == "unknown"
    assert salt_of(nodes.requests[0]) in caught.value.idempotency_key


@pytest.mark.parametrize(
    ("status", "code", "outcome"), [(409, "BELOW_MIN", "not_applied"), (410, "ANSWER_GONE", "applied")]
)
def test_the_recorded_result_resolves_an_unknown_outcome(kind, status, code, outcome):
    with pytest.raises(kvonce.KvonceError) as caught:
        Nodes(RESET, problem(status, code, outcome, DECIDED)).client(kind).increment("n")
    assert (caught.value.status, caught.value.code, caught.value.outcome) == (status, code, outcome)


@pytest.mark.parametrize(
    ("reply", "key", "outcome"), [(REFUSED, None, "not_applied"), (REFUSED, "k", "refused"), (BUSY, None, "refused")]
)
def test_a_write_that_no_node_accepted_is_unavailable(clock, reply, key, outcome):
    with pytest.raises(kvonce.UnavailableError) as caught:
        Nodes(reply).client().increment("n", idempotency_key=key, timeout=3)
    assert caught.value.outcome == outcome
    assert all(url in str(caught.value) for url in URLS)
    assert 2.8 < clock.now <= 3


@ambiguous
def test_a_read_never_has_an_unknown_outcome(clock, first):
    with pytest.raises(kvonce.UnavailableError) as caught:
        Nodes(first).client(timeout=1).get("k")
    assert caught.value.outcome == "not_applied"


def test_only_a_missing_key_is_none(kind):
    assert Nodes(problem(404, "NOT_FOUND", "not_applied")).client(kind).get("k") is None
    with pytest.raises(kvonce.UnavailableError, match="HTTP 404"):
        Nodes(httpx.Response(404, text="no such page")).client(kind).get("k")


def test_backoff_starts_short_after_every_node_was_tried(clock):
    Nodes(BUSY, BUSY, BUSY, BUSY, BUSY, ok(value=1)).client().increment("n")
    [delay] = clock.sleeps
    assert 0 < delay < 0.05


def test_two_frozen_nodes_do_not_use_up_the_timeout(clock):
    nodes = Nodes(frozen, frozen, ok(value=1))
    client = nodes.client(kvonce.AsyncClient, timeout=10)
    assert clock.run(client.increment("n")) == 1
    clock.run(client.increment("n"))
    assert nodes.requests[3].url.port == nodes.requests[2].url.port
    assert salt_of(nodes.requests[3]) != salt_of(nodes.requests[2])


def test_the_timeout_bounds_frozen_nodes(clock):
    with pytest.raises(kvonce.OutcomeUnknownError):
        clock.run(Nodes(frozen).client(kvonce.AsyncClient, timeout=10).increment("n"))
    assert clock.now == pytest.approx(10)


def test_the_timeout_bounds_a_trickling_body(clock):
    def trickle():
        for _ in range(1000):
            clock.now += 0.5
            yield b" "

    with pytest.raises(kvonce.UnavailableError):
        Nodes(lambda _: httpx.Response(200, content=trickle())).client(timeout=10).get("k")
    assert clock.now < 12


def test_clients_spread_over_the_endpoints():
    nodes = Nodes(ok(value=1))
    for _ in range(100):
        nodes.client().increment("n")
    assert {request.url.port for request in nodes.requests} == {1, 2, 3}


def test_a_certificate_failure_is_tried_once_per_node(kind):
    rejection = ssl.SSLCertVerificationError(1, "certificate has expired")
    rejection.reason = "CERTIFICATE_VERIFY_FAILED"
    nodes = Nodes(httpx.ConnectError(rejection))
    with pytest.raises(kvonce.UnavailableError, match=r"certificate has expired.*TLS_FAILED"):
        nodes.client(kind, timeout=30).increment("n")
    assert len(nodes.requests) == 3


def test_plain_http_to_a_tls_port_names_the_cause(kind):
    with pytest.raises(kvonce.UnavailableError, match="use https://"):
        Nodes(httpx.Response(400, text="This port requires HTTPS.")).client(kind).put("k", "v")


def test_a_cancelled_write_exposes_its_key():
    async def cancel():
        async with asyncio.timeout(None) as scope:
            nodes.scripts[None] = [lambda _: scope.reschedule(0) or asyncio.Event().wait()]
            await nodes.client(kvonce.AsyncClient).increment("n")

    nodes = Nodes()
    with pytest.raises(TimeoutError) as caught:
        asyncio.run(cancel())
    assert f".{salt_of(nodes.requests[0])}." in kvonce.idempotency_key_of(caught.value)


def test_an_interrupted_write_exposes_its_key():
    nodes = Nodes(KeyboardInterrupt())
    with pytest.raises(KeyboardInterrupt) as caught:
        nodes.client().increment("n")
    assert f".{salt_of(nodes.requests[0])}." in kvonce.idempotency_key_of(caught.value)


def test_errors_can_be_pickled_and_hide_the_token(clock):
    nodes = Nodes(lambda request: httpx.Response(502, text=request.headers["Authorization"]))
    client = nodes.client(token="s3cret\n", timeout=1)
    with pytest.raises(kvonce.OutcomeUnknownError) as caught:
        client.increment("n")
    assert nodes.requests[0].headers["Authorization"] == "Bearer s3cret"
    assert "s3cret" not in f"{caught.value} {caught.value!r} {client!r}"
    assert vars(pickle.loads(pickle.dumps(caught.value))) == vars(caught.value)


def test_queued_calls_skip_a_node_that_has_failed_meanwhile():
    async def respond(request):
        await asyncio.sleep(0)
        if request.url.port == nodes.requests[0].url.port:
            raise httpx.ConnectError("connection refused")
        return ok(value=1)

    async def main():
        client = nodes.client(kvonce.AsyncClient)
        return await asyncio.gather(*(client.increment("n") for _ in range(500)))

    nodes = Nodes(respond)
    assert asyncio.run(main()) == [1] * 500
    assert len(nodes.requests) == 500 + 32


def test_a_full_queue_delays_new_calls_but_not_a_completion():
    async def fill_queue(attempt):
        stuck.extend(asyncio.create_task(client.get("k")) for _ in range(32))
        await asyncio.sleep(0)
        with pytest.raises(kvonce.UnavailableError, match="TOO_MANY_WAITING"):
            await client.increment("n", timeout=0.01)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(client.once("c", "queued", pytest.fail), 0.01)
        return "done"

    stuck, nodes = [], Nodes(lambda _: asyncio.Event().wait())
    client = nodes.client(kvonce.AsyncClient, timeout=120)
    assert asyncio.run(client.once("c", "k", fill_queue)) == "done"
    assert list(filter(None, nodes.calls())) == ["begin", "complete"]


@pytest.mark.parametrize(
    ("reply", "code"), [("reset", "UNANSWERED"), ("504", "TIMEOUT"), ("proxy page", "UNEXPECTED_RESPONSE")]
)
def test_an_unknown_outcome_has_the_code_of_its_cause(clock, reply, code):
    with pytest.raises(kvonce.OutcomeUnknownError) as caught:
        Nodes(AMBIGUOUS[reply]).client(timeout=1).increment("n")
    assert caught.value.code == code


@pytest.mark.parametrize(("key", "outcome"), [(None, "not_applied"), ("pay-17", "refused")])
def test_a_closed_client_does_not_rule_out_an_earlier_write_with_the_key(key, outcome):
    client = Nodes().client()
    client.close()
    with pytest.raises(kvonce.KvonceError) as caught:
        client.increment("n", idempotency_key=key)
    assert (caught.value.code, caught.value.outcome, caught.value.idempotency_key) == ("CLIENT_CLOSED", outcome, key)
