"""Writes without an idempotency key, against scripted nodes. The conformance suite has real ones."""

import asyncio
import os
import re
import subprocess
import sys
import threading
from contextlib import suppress
from functools import partial
from pathlib import Path

import httpx
import kvonce
import pytest
from kvonce import Compare, Op, _lifetime
from kvonce._store import new_write, shared_registration
from support import BUSY, CLUSTER_ID, DECIDED, REFUSED, RESET, URLS, Nodes, frozen, ok, problem, registered

TICKET = f"kvonce-write·{CLUSTER_ID}.7.3.2.{'5a' * 16}.{'c3' * 16}"
ORDINARY_KEY = re.compile("[0-9a-f]{32}")
COUNTED = ok(value=1)
LARGE = ok(value=1, padding="x" * 4096)
TXN = ok(succeeded=True, revision=7, ops=[])


def decided(status, code, outcome):
    return problem(status, code, outcome, DECIDED)


def sent(nodes, *names):
    return [tuple(request.url.params.get(name) for name in names) for request in nodes.requests]


def keys(nodes):
    return [request.headers.get("Idempotency-Key") for request in nodes.requests]


def failure(call, *args, **options):
    with pytest.raises(kvonce.KvonceError) as raised:
        call(*args, **options)
    return raised.value


@pytest.fixture
def elapsed(monkeypatch):
    """The seconds that have passed on the monotonic clock and on the wall clock."""
    clocks = [0, 0]
    for module in (_lifetime, shared_registration, new_write):
        monkeypatch.setattr(module, "now", lambda: tuple(clocks))
    return clocks


def test_each_write_acknowledges_the_earlier_ones(kind):
    nodes = Nodes(COUNTED, decided(409, "BELOW_MIN", "not_applied"), COUNTED)
    client = nodes.client(kind)
    client.increment("k")
    failure(client.increment, "k")
    client.increment("k")
    assert sent(nodes, "sequence", "first_outstanding") == [("1", "1"), ("2", "2"), ("3", "3")]
    assert keys(nodes) == [None] * 3
    assert nodes.registry_calls() == ["register"]


def test_a_repeat_gives_a_declined_write_no_second_chance():
    nodes = Nodes(decided(409, "BELOW_MIN", "not_applied"), COUNTED)
    client = nodes.client()
    declined = failure(client.increment, "k", -1, min=0)
    repeated = failure(client.increment, "k", -1, min=0, idempotency_key=declined.idempotency_key)
    assert (repeated.code, repeated.outcome, len(nodes.requests)) == ("ANSWER_GONE", "not_applied", 1)


def test_unclosed_clients_add_no_registration_and_no_thread(kind):
    nodes = Nodes(COUNTED)
    nodes.client(kind).increment("k")
    threads = threading.active_count()
    clients = [nodes.client(kind) for _ in range(100)]
    for client in clients:
        client.increment("k")
    assert nodes.registry_calls() == ["register"]
    assert threading.active_count() < threads + 10  # an attempt's thread may be late to become idle


def test_concurrent_event_loops_send_the_same_secret():
    def register(_):
        all_registering.wait(60)
        return registered("1")

    all_registering = threading.Barrier(3)
    nodes = Nodes(COUNTED, register=[register])
    loops = [nodes.client(kvonce.AsyncClient).increment("k") for _ in range(3)]
    threads = [threading.Thread(target=asyncio.run, args=[loop]) for loop in loops]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    nodes.client().increment("k")
    assert len({request.headers["Kvonce-Secret"] for request in nodes.registry_requests + nodes.requests}) == 1
    assert sorted(sent(nodes, "sequence")) == [("1",), ("2",), ("3",), ("4",)]


@pytest.mark.parametrize("stage", ["register", "write"])
def test_forked_children_register_for_themselves_and_leave_an_inherited_call_to_the_parent(stage):
    script = Path(__file__).with_name("write_fork.py")
    output = subprocess.run([sys.executable, script, stage], capture_output=True, text=True, timeout=240, check=False)
    assert output.returncode == 0, output.stderr
    assert sorted(output.stdout.splitlines()) == ["child /v1/incr/own 1"] * 3 + ["parent /v1/incr/inherited 1"]


def test_queued_first_writes_do_not_register_again():
    async def main():
        client = nodes.client(kvonce.AsyncClient)
        await asyncio.gather(*(client.increment("k") for _ in range(200)))

    async def slowly(_):
        await asyncio.sleep(0)
        return registered("1")

    nodes = Nodes(COUNTED, register=[slowly])
    asyncio.run(main())
    assert len(nodes.registry_requests) <= 32
    assert len(set(sent(nodes, "client_id", "sequence"))) == 200


def test_only_equal_credentials_share_a_registration():
    nodes = Nodes(COUNTED)
    for token in ("a", "b", "a", None):
        nodes.client(token=token).increment("k")
    # Over TLS, a transport can have a client certificate, but a token takes precedence.
    transports = [httpx.MockTransport(nodes), httpx.MockTransport(nodes)]
    for token in (None, "a"):
        for transport in transports:
            kvonce.Client("https://127.0.0.1:1", transport=transport, token=token).increment("k")
    assert [client_id for (client_id,) in sent(nodes, "client_id")] == ["1", "2", "1", "3", "4", "5", "6", "6"]


@pytest.mark.parametrize("clock_index", [0, 1], ids=["process pause", "machine sleep"])
def test_a_registration_is_replaced_after_half_its_ttl(elapsed, clock_index):
    nodes = Nodes(COUNTED)
    client = nodes.client()
    for pause in (0, 149, 149, 150):
        elapsed[clock_index] += pause
        client.increment("k")
    assert sent(nodes, "client_id") == [("1",), ("1",), ("1",), ("2",)]


def test_an_unresolved_write_is_never_acknowledged(single_attempt):
    nodes = Nodes(RESET, COUNTED)
    client = nodes.client()
    ticket = failure(client.increment, "k").idempotency_key
    for _ in range(65):
        client.increment("k")
    assert sent(nodes, "client_id", "first_outstanding") == [("1", "1")] * 65 + [("2", "1")]
    assert client.increment("k", idempotency_key=ticket) == 1
    assert nodes.requests[-1].url.query == nodes.requests[0].url.query
    assert nodes.requests[-1].headers["Kvonce-Secret"] == nodes.requests[0].headers["Kvonce-Secret"]


def test_an_unresolved_write_keeps_only_one_large_response(single_attempt):
    nodes = Nodes(RESET, LARGE)
    client = nodes.client()
    failure(client.increment, "k")
    for _ in range(2):
        client.increment("k")
    assert sent(nodes, "client_id") == [("1",), ("1",), ("2",)]


def test_cancellations_of_concurrent_writes_cause_few_registrations():
    async def respond(request):
        await asyncio.sleep(0)
        if request.url.path.endswith("/cancelled"):
            raise asyncio.CancelledError
        return registered(str(len(nodes.registry_requests))) if request.url.path.endswith("/register") else COUNTED

    async def work(client):
        while remaining:
            with suppress(asyncio.CancelledError):
                await client.increment("cancelled" if remaining.pop() % 50 == 0 else "k")

    async def main():
        client = nodes.client(kvonce.AsyncClient)
        await asyncio.gather(*(work(client) for _ in range(32)))

    nodes, remaining = Nodes(respond, register=[respond]), list(range(2000))
    asyncio.run(main())
    assert len(nodes.registry_requests) < 2000 / 20


def test_a_write_waits_only_briefly_for_a_registration_that_is_stuck(clock):
    async def main():
        client = nodes.client(kvonce.AsyncClient)
        await client.increment("k")
        stuck = asyncio.create_task(client.increment("k"))
        await asyncio.sleep(0)
        await client.increment("k")
        stuck.cancel()

    expired = clock.after(1, decided(410, "CLIENT_EXPIRED", "not_applied"))
    nodes = Nodes(expired, clock.after(1, COUNTED), COUNTED, register=[registered("1"), frozen, registered("2")])
    clock.run(main())
    assert clock.now == pytest.approx(2 + 2.1)


def test_an_invalid_token_does_not_stay_in_memory(elapsed):
    nodes = Nodes(register=[problem(401, "UNAUTHENTICATED", "refused")])
    for token in "abc":
        elapsed[0] += 60
        failure(nodes.client(token=token).increment, "k")
    assert len(shared_registration._tables[os.getpid()]._registrations) == 1


def test_a_write_that_reached_no_node_needs_no_ticket(single_attempt):
    for nodes in (Nodes(COUNTED, register=[RESET]), Nodes(REFUSED)):
        error = failure(nodes.client().increment, "k")
        assert error.outcome == "not_applied"
        assert ORDINARY_KEY.fullmatch(error.idempotency_key)


@pytest.mark.parametrize("rejection", [BUSY, problem(403, "NOT_ALLOWED", "refused")])
def test_a_refused_write_has_a_ticket(single_attempt, rejection):
    error = failure(Nodes(rejection).client().increment, "k")
    assert error.outcome == "refused"
    assert error.idempotency_key.startswith("kvonce-write·")


@pytest.mark.parametrize(
    "rejection",
    [problem(507, "CLIENTS_FULL", "refused"), problem(409, "VERIFIER_USED", "refused"), httpx.Response(404, text="no")],
)
def test_a_rejected_registration_is_tried_again_after_a_second(elapsed, caplog, rejection):
    def register(_):
        return registered("1") if elapsed[0] >= 1 else rejection

    nodes = Nodes(COUNTED, register=[register])
    client = nodes.client()
    client.increment("k")
    attempts = len(nodes.registry_requests)
    client.increment("k")
    assert len(nodes.registry_requests) == attempts
    elapsed[0] = 1
    client.increment("k")
    assert [key is not None for key in keys(nodes)] == [True, True, False]
    assert caplog.text.count("the client registry could not take them") == 1


def test_invalid_credentials_do_not_fall_back():
    nodes = Nodes(register=[problem(401, "UNAUTHENTICATED", "refused")])
    error = failure(nodes.client().increment, "k")
    assert (type(error), error.outcome, nodes.requests) == (kvonce.AuthError, "not_applied", [])


NOT_OURS = [
    decided(410, "WRONG_CLUSTER", "unknown"),
    problem(503, "WRONG_CLUSTER", "refused"),
    problem(403, "WRONG_SECRET", "refused"),
    decided(422, "SEQUENCE_REUSED", "unknown"),
]


@pytest.mark.parametrize("ending", [*NOT_OURS, decided(410, "CLIENT_EXPIRED", "not_applied")])
def test_a_write_that_never_ran_under_its_number_uses_a_key(kind, ending):
    nodes = Nodes(ending, COUNTED)
    client = nodes.client(kind)
    assert client.increment("k") == 1
    client.increment("k")
    assert sent(nodes, "client_id") == [("1",), (None,), ("2",)]
    assert ORDINARY_KEY.fullmatch(keys(nodes)[1])


@pytest.mark.parametrize(
    "script",
    [
        *([RESET, ending] for ending in NOT_OURS),
        [decided(410, "UNKNOWN_CLIENT", "unknown")],
        [decided(409, "STALE_SEQUENCE", "unknown")],
        [decided(410, "CLIENT_EXPIRED", "applied")],  # by another copy of a snapshot, as this is the first attempt
    ],
)
def test_a_write_that_may_have_run_never_uses_a_key(script):
    nodes = Nodes(*script, COUNTED)
    client = nodes.client()
    error = failure(client.increment, "k")
    assert (type(error), error.outcome) == (kvonce.OutcomeUnknownError, "unknown")
    assert error.idempotency_key.startswith("kvonce-write·")
    client.increment("k")
    assert not any(keys(nodes))
    assert sent(nodes, "client_id")[-1] == ("2",)


def test_a_full_response_quota_cancels_the_number_before_a_key_is_used(caplog):
    nodes = Nodes(problem(507, "ANSWERS_FULL", "refused"), decided(409, "CANCELLED", "not_applied"), COUNTED)
    client = nodes.client()
    client.increment("k")
    client.increment("k")
    expected = [("1", "1", None), ("1", "1", ""), (None, None, None), ("2", "2", None)]
    assert sent(nodes, "sequence", "first_outstanding", "cancel") == expected
    assert "detail of ANSWERS_FULL" in caplog.text


@pytest.mark.parametrize(
    ("reply", "plain", "conditional"),
    [
        (decided(410, "CLIENT_EXPIRED", "applied"), "applied", "unknown"),
        (decided(410, "CLIENT_EXPIRED", "not_applied"), "not_applied", "not_applied"),
        (decided(409, "CANCELLED", "not_applied"), "not_applied", "not_applied"),
        (decided(409, "BELOW_MIN", "not_applied"), "not_applied", "not_applied"),
        (problem(400, "INVALID_ARGUMENT", "not_applied"), "refused", "refused"),
        (decided(410, "UNKNOWN_CLIENT", "unknown"), "unknown", "unknown"),
        (decided(409, "STALE_SEQUENCE", "unknown"), "unknown", "unknown"),
        *((ending, "unknown", "unknown") for ending in NOT_OURS),
    ],
)
def test_a_repeat_fails_with_its_outcome_and_never_uses_a_key(reply, plain, conditional):
    nodes = Nodes(reply)
    client = nodes.client()
    errors = [
        failure(client.increment, "k", idempotency_key=TICKET),
        failure(client.compare_and_swap, "k", "old", "new", idempotency_key=TICKET),
        failure(client.refresh, "k", 10, idempotency_key=TICKET),
    ]
    assert [error.outcome for error in errors] == [plain, conditional, conditional]
    assert {error.idempotency_key for error in errors} == {TICKET}
    assert sent(nodes, "client_id", "sequence", "first_outstanding") == [("7", "3", "2")] * 3
    assert nodes.registry_calls() == []


@pytest.mark.parametrize(
    "damaged",
    [TICKET[:-1], TICKET[:20], f'"{TICKET}"', *(TICKET.replace("·", other) for other in ("", "?", "Â·", "\\u00b7"))],
)
def test_a_damaged_ticket_is_not_sent(damaged):
    nodes = Nodes()
    error = failure(nodes.client().increment, "k", idempotency_key=damaged)
    assert (error.code, error.outcome, nodes.requests) == ("INVALID_ARGUMENT", "unknown", [])


def test_a_ticket_may_end_with_a_newline_and_a_key_may_start_like_one():
    nodes = Nodes(COUNTED)
    for key in (TICKET + "\n", "kvonce-writer-1"):
        nodes.client().increment("k", idempotency_key=key)
    assert keys(nodes) == [None, "kvonce-writer-1"]


def test_a_large_response_is_acknowledged_even_if_that_fails(kind):
    nodes = Nodes(COUNTED, LARGE, keepalive=[problem(403, "WRONG_SECRET", "refused")])
    client = nodes.client(kind)
    client.increment("k")
    assert nodes.registry_calls() == ["register"]
    assert client.increment("k") == 1
    assert nodes.registry_requests[-1].url.params["first_outstanding"] == "3"


@pytest.mark.parametrize(("writes", "acknowledgments"), [(2, 0), (4, 1)])
def test_the_responses_of_concurrent_writes_count_together(writes, acknowledgments):
    async def main():
        client = nodes.client(kvonce.AsyncClient)
        await client.increment("k")
        await asyncio.gather(*(client.increment("k") for _ in range(writes)))

    nodes = Nodes(lambda _: asyncio.sleep(0, ok(value=1, padding="x" * 1500)))
    asyncio.run(main())
    assert nodes.registry_calls().count("keepalive") == acknowledgments


@pytest.mark.parametrize(
    "reply", [COUNTED, decided(409, "BELOW_MIN", "not_applied"), decided(409, "CANCELLED", "not_applied")]
)
def test_the_last_concurrent_write_acknowledges_a_later_large_response(reply):
    async def main():
        async def respond(request):
            if request.url.params.get("sequence") != "1":
                return LARGE
            assert await client.increment("large") == 1
            assert nodes.registry_calls() == ["register"]
            return reply

        nodes.scripts[None] = [respond]
        client = nodes.client(kvonce.AsyncClient)
        with suppress(kvonce.KvonceError):
            await client.increment("small")

    nodes = Nodes()
    asyncio.run(main())
    assert nodes.registry_calls() == ["register", "keepalive"]
    assert nodes.registry_requests[-1].url.params["first_outstanding"] == "3"


@pytest.mark.parametrize(("compare", "outcome"), [([], "applied"), ([Compare.exists("k", True)], "unknown")])
def test_an_interrupted_acknowledgment_leaves_a_ticket_with_the_outcome(compare, outcome):
    nodes = Nodes(ok(succeeded=False, revision=7, ops=[], padding="x" * 4096), keepalive=[KeyboardInterrupt(), ok()])
    write = partial(nodes.client().txn, compare=compare, then=[Op.delete("k")])
    with pytest.raises(KeyboardInterrupt) as interrupted:
        write()
    repeated = failure(write, idempotency_key=kvonce.idempotency_key_of(interrupted.value))
    assert (interrupted.value.outcome, repeated.outcome, len(nodes.requests)) == (outcome, outcome, 1)


def test_an_acknowledgment_overtakes_the_clients_queue():
    async def main():
        def fill_queue(_):
            stuck.extend(asyncio.create_task(client.get("k")) for _ in range(64))
            return asyncio.sleep(0, LARGE)

        nodes.scripts[None] = [fill_queue, frozen]
        client = nodes.client(kvonce.AsyncClient)
        await client.increment("k")

    nodes, stuck = Nodes(), []
    asyncio.run(main())
    assert nodes.registry_calls() == ["register", "keepalive"]


def test_a_write_that_is_cancelled_while_registering_was_not_applied(clock):
    async def main():
        async with asyncio.timeout(1):
            await Nodes(register=[frozen]).client(kvonce.AsyncClient).increment("k")

    with pytest.raises(TimeoutError) as raised:
        clock.run(main())
    assert raised.value.__cause__.outcome == "not_applied"
    assert ORDINARY_KEY.fullmatch(kvonce.idempotency_key_of(raised.value))


def test_an_ephemeral_key_needs_a_session():
    nodes = Nodes()
    with pytest.raises(kvonce.InvalidArgumentError, match="needs a session"):
        nodes.client().txn(otherwise=[Op.put("k", "v", ephemeral=True)])
    assert nodes.registry_calls() == []


def test_only_a_transaction_of_gets_without_a_key_is_a_read(kind):
    nodes = Nodes(TXN)
    client = nodes.client(kind)
    client.txn(compare=[Compare.exists("k", True)], then=[Op.get("a")], otherwise=[Op.get("b")])
    assert nodes.registry_calls() == []
    client.txn(then=[Op.get("a")], otherwise=[Op.delete("b")])
    client.txn(then=[Op.get("a")], idempotency_key="mine")
    assert list(zip(keys(nodes), sent(nodes, "sequence"), strict=True)) == [
        (None, (None,)),
        (None, ("1",)),
        ("mine", (None,)),
    ]


def test_a_node_of_0_11_0_gets_a_transaction_of_gets_as_a_numbered_write():
    nodes = Nodes(problem(400, "IDEMPOTENCY_KEY_REQUIRED", "not_applied"), TXN)
    assert kvonce.Client(URLS, transport=httpx.MockTransport(nodes)).txn(then=[Op.get("a")]).succeeded
    assert sent(nodes, "sequence") == [(None,), ("1",)]
