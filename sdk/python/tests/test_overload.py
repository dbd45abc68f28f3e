"""A cluster whose writes are slow, in virtual time and with the default timeout."""

import asyncio
import collections
import json
import subprocess
import sys
import threading

import httpx
import kvonce
import pytest
from kvonce._store import cluster as _cluster
from kvonce.asgi import IdempotencyMiddleware
from support import BUSY, DECIDED, URLS, Nodes, frozen, granted, inbox_call, ok, problem

DEADLINE = 120
delays = pytest.mark.parametrize("delay", [3.1, 6, 9])


class SlowInbox:
    """Applies each write at once, and responds after the delay."""

    def __init__(self, delay, max_lease_ms=3_600_000):
        self.delay = delay
        self.writes = []  # as (call, fields)
        self.client = kvonce.AsyncClient(URLS, transport=httpx.MockTransport(self._respond))
        self._max_lease_ms = max_lease_ms

    def calls(self):
        return [call for call, _ in self.writes]

    def leases(self):
        return [fields["lease_ms"] for call, fields in self.writes if call in ("begin", "extend")]

    async def _respond(self, request):
        call, fields = inbox_call(request), json.loads(request.content)
        self.writes.append((call, fields))
        await asyncio.sleep(self.delay)
        if call not in ("begin", "extend"):
            return ok(status="abandoned" if call == "abandon" else "processed")
        if fields["lease_ms"] > self._max_lease_ms:
            rejection = {"code": "INVALID_COMMAND", "outcome": "not_applied", "detail": "lease_ms exceeds the limit"}
            return httpx.Response(400, json=rejection | {"limit": self._max_lease_ms})
        return granted(fields["lease_ms"] or 60_000)


def after(seconds, reply):
    async def delayed(_):
        await asyncio.sleep(seconds)
        return reply

    return delayed


async def work(attempt):
    await asyncio.sleep(30)
    attempt.check()
    return "done"


@delays
def test_a_slow_write_succeeds_and_the_next_is_sent_once(clock, delay):
    inbox = SlowInbox(delay)
    clock.run(inbox.client.process("c", "first"))
    inbox.writes.clear()
    clock.run(inbox.client.process("c", "second"))
    assert inbox.calls() == ["process"]


def test_the_blocking_client_accepts_the_response_to_a_slow_attempt(monkeypatch):
    def respond_after_the_retry(_):
        assert retried.wait(DEADLINE), "the write was not retried"
        return ok(value=1)

    def hang(_):
        retried.set()
        finished.wait(DEADLINE)
        return ok(value=2)

    retried, finished = threading.Event(), threading.Event()
    monkeypatch.setattr(_cluster, "_FIRST_ATTEMPT_LIMIT", 0.05)
    try:
        assert Nodes(respond_after_the_retry, hang).client().increment("n", idempotency_key="k") == 1
    finally:
        finished.set()


@delays
def test_a_short_lease_grows_with_the_delay(clock, delay):
    inbox = SlowInbox(delay)
    assert clock.run(inbox.client.once("c", "k", work, lease=10)) == "done"
    assert inbox.leases()[0] == 10_000
    assert inbox.leases()[-1] == pytest.approx(4000 * delay, abs=1)


@delays
def test_the_middleware_responds_with_its_default_lease(clock, delay):
    async def app(scope, receive, send):
        runs.append(await work(kvonce.current_attempt()))
        await send({"type": "http.response.start", "status": 201, "headers": []})
        await send({"type": "http.response.body", "body": b""})

    runs = []
    middleware = IdempotencyMiddleware(app, client=SlowInbox(delay).client, service="s", principal=lambda _: "alice")
    caller = httpx.AsyncClient(transport=httpx.ASGITransport(middleware), base_url=URLS[0])
    response = clock.run(caller.post("/orders", headers={"Idempotency-Key": "order-1"}))
    assert (response.status_code, runs) == (201, ["done"])


@pytest.mark.parametrize(
    ("options", "max_lease_ms", "leases"),
    [
        ({"lease": 10, "timeout": 60}, 3_600_000, [45_000, 45_000]),
        ({"lease": 50, "timeout": 60}, 3_600_000, [50_000, 50_000]),
        ({"timeout": 60}, 3_600_000, [0, 0]),
        ({"lease": 10, "timeout": 60, "idempotency_window": 80}, 3_600_000, [40_000, 40_000]),
        ({"lease": 10, "timeout": 60}, 42_000, [45_000, 42_000, 42_000]),
    ],
)
def test_the_limits_of_a_lengthened_lease(clock, options, max_lease_ms, leases):
    inbox = SlowInbox(12, max_lease_ms)
    clock.run(inbox.client.process("c", "k", timeout=60))
    for key in ("first", "second"):
        clock.run(inbox.client.once("c", key, lambda _: None, **options))
    assert inbox.leases() == leases


def test_a_delay_is_forgotten_after_a_minute(clock):
    inbox = SlowInbox(6)
    clock.run(inbox.client.process("c", "k"))
    clock.now += 61
    inbox.delay = 0
    clock.run(inbox.client.once("c", "k", lambda _: None, lease=10))
    assert inbox.leases() == [10_000]


def test_a_late_grant_that_was_not_renewed_is_given_back(clock):
    begin = [clock.after(590, granted(fence=1)), granted(fence=2)]
    nodes = Nodes(begin=begin, extend=[problem(507, "STORAGE_FULL", "refused")])
    assert nodes.client().once("c", "k", lambda attempt: attempt.fence) == 2


def test_the_grant_of_a_cancelled_begin_is_given_back(clock):
    async def main():
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(inbox.client.once("c", "k", pytest.fail), 1)
        await asyncio.sleep(DEADLINE)

    inbox = SlowInbox(6)
    clock.run(main())
    assert "abandon" in inbox.calls()


@delays
def test_a_full_queue_sends_only_writes_that_can_finish(clock, delay):
    async def deliver(number):
        await asyncio.sleep(number / 25)
        try:
            await inbox.client.process("c", f"m{number}")
            outcomes["applied"] += 1
        except kvonce.KvonceError as error:
            outcomes[error.code] += 1

    async def main():
        await inbox.client.process("c", "first")
        inbox.writes.clear()
        await asyncio.gather(*(deliver(number) for number in range(600)))

    inbox, outcomes = SlowInbox(delay - 0.1), collections.Counter()
    clock.run(main())
    assert outcomes.keys() == {"applied", "TOO_MANY_WAITING"}
    assert len(inbox.writes) == outcomes["applied"]


def test_a_write_without_a_response_counts_as_a_delay(clock):
    inbox = SlowInbox(11)
    with pytest.raises(kvonce.OutcomeUnknownError):
        clock.run(inbox.client.process("c", "first"))
    inbox.delay = 9
    clock.run(inbox.client.once("c", "second", lambda _: None, lease=10))
    assert inbox.leases() == [pytest.approx(40_000, abs=1)]


def test_the_blocking_client_needs_no_thread_while_writes_are_quick(clock):
    def respond(_):
        in_callers_thread.append(threading.current_thread() is threading.main_thread())
        clock.now += response_times.pop(0)
        return ok(value=1)

    in_callers_thread, response_times = [], [0.01, 0.01, 2, 0.01]
    client = Nodes(respond).client()
    for _ in range(4):
        client.increment("n")
    assert in_callers_thread == [True, True, True, False]


def test_a_grant_for_a_retry_is_used_although_the_slow_attempt_found_a_holder(clock):
    """Nobody would end that grant, so the message would become uncertain."""
    nodes = Nodes(begin=[after(4, problem(409, "IN_PROGRESS", "not_applied")), after(4, granted())])
    client = nodes.client(kvonce.AsyncClient)
    assert clock.run(client.once("c", "k", lambda attempt: attempt.fence, wait=0)) == 7


def test_a_frozen_node_does_not_delay_the_report_of_a_holder(clock):
    nodes = Nodes(begin=[frozen, problem(409, "IN_PROGRESS", "not_applied")])
    with pytest.raises(kvonce.InProgressError):
        clock.run(nodes.client(kvonce.AsyncClient).once("c", "k", pytest.fail, wait=0))
    assert clock.now == pytest.approx(3)


def test_a_call_ends_if_a_slow_attempt_makes_the_last_endpoint_unusable(clock):
    nodes = Nodes(after(4, httpx.Response(413, text="too large for the proxy")), BUSY)
    client = kvonce.AsyncClient(URLS[0], transport=httpx.MockTransport(nodes))
    with pytest.raises(kvonce.OutcomeUnknownError):
        clock.run(asyncio.wait_for(client.increment("n", idempotency_key="k"), 5))


def test_a_finalizer_can_write_while_the_interpreter_exits():
    program = f"""
import httpx, kvonce

fields = dict(value=1, cluster_id="ab", client_id="1", ttl_ms=300_000, window=1)  # for both requests

class Owner:
    transport = httpx.MockTransport(lambda _, fields=fields: httpx.Response(200, json=fields, headers={DECIDED}))
    client = kvonce.Client({URLS}, transport=transport)

    def __del__(self):
        print(self.client.increment("n"))

owner = Owner()
"""
    assert subprocess.check_output([sys.executable, "-c", program], text=True, timeout=DEADLINE) == "1\n"
