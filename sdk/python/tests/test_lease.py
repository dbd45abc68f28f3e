import asyncio
import threading

import httpx
import kvonce
import pytest
from kvonce._inbox.lease import Lease
from kvonce._store import cluster as _cluster
from kvonce._store.flow import Send
from kvonce._store.pool import Exchange
from support import RESET, Nodes, granted, ok, problem

FENCED = problem(409, "FENCED", "not_applied")
DEADLINE = 120


def test_a_lease_is_renewed_after_a_third_and_never_revived(clock):
    lease = Lease(sent_at=0, duration=30)
    assert lease.until_renewal() == 10
    clock.now = 12
    lease.prolong(sent_at=10, duration=30)
    assert (lease.remaining(), lease.until_renewal()) == (28, 8)
    clock.now = 40
    lease.prolong(sent_at=39, duration=30)
    assert lease.remaining() == 0


def test_loss_is_visible_right_after_a_pause_and_completion_is_still_attempted(clock):
    def fn(attempt):
        assert not attempt.lost.is_set()
        clock.now += 600
        assert attempt.lost.is_set()
        with pytest.raises(kvonce.LeaseLostError, match="expired"):
            attempt.check()
        return "late"

    assert Nodes().client().once("c", "k", fn) == "late"


def test_a_grant_that_arrives_expired_is_given_back(clock):
    nodes = Nodes(begin=[clock.after(2, granted(lease_ms=1000, fence=1)), granted(fence=2)])
    assert nodes.client().once("c", "k", lambda attempt: attempt.fence) == 2
    assert nodes.bodies("abandon") == [{"fence": 1, "not_sent": True}]
    assert len({body["owner"] for body in nodes.bodies("begin")}) == 2


def test_a_lease_that_is_always_too_short_fails_at_the_timeout(clock):
    nodes = Nodes(begin=[clock.after(2, granted(lease_ms=1000))])
    with pytest.raises(kvonce.UnavailableError, match="LEASE_OVER"):
        nodes.client(timeout=10).once("c", "k", pytest.fail)
    assert nodes.calls() == ["begin", "abandon"] * 5


def test_a_late_grant_is_renewed_before_the_function_starts(clock):
    nodes = Nodes(begin=[clock.after(500, granted())])
    assert nodes.client().once("c", "k", lambda _: nodes.calls()) == ["begin", "extend"]


def test_a_grant_with_a_lost_response_is_given_back(clock):
    nodes = Nodes(begin=[clock.after(10, RESET), granted()])
    with pytest.raises(kvonce.OutcomeUnknownError):
        nodes.client(timeout=10).once("c", "k", pytest.fail)
    assert len({body["owner"] for body in nodes.bodies("begin")}) == 1
    assert nodes.bodies("abandon") == [{"fence": 7, "not_sent": True}]


def start_renewing(monkeypatch):
    """Renew long leases at once, so that no test races with an expiry."""
    monkeypatch.setattr(Lease, "until_renewal", lambda _: 0.001)


def test_the_blocking_client_renews_until_it_is_fenced(monkeypatch):
    def fn(attempt):
        assert attempt.lost.wait(DEADLINE)
        attempt.check()

    start_renewing(monkeypatch)
    nodes = Nodes(extend=[granted(), RESET, granted(), FENCED])
    with pytest.raises(kvonce.LeaseLostError, match="FENCED"):
        nodes.client().once("c", "k", fn)
    assert nodes.calls() == ["begin", *["extend"] * 4, "abandon"]


def test_the_renewal_thread_exits_with_the_function():
    before = set(threading.enumerate())
    started = []
    Nodes().client().once("c", "k", lambda _: started.extend(set(threading.enumerate()) - before))
    [thread] = [thread for thread in started if thread.name == "kvonce-lease"]
    thread.join(DEADLINE)
    assert not thread.is_alive()


def run_async(nodes, fn):
    return asyncio.run(asyncio.wait_for(nodes.client(kvonce.AsyncClient).once("c", "k", fn), DEADLINE))


def test_the_async_client_cancels_the_function_when_it_is_fenced(monkeypatch):
    start_renewing(monkeypatch)
    nodes = Nodes(extend=[granted(), FENCED])
    with pytest.raises(kvonce.LeaseLostError, match="FENCED"):
        run_async(nodes, lambda _: asyncio.Event().wait())
    assert nodes.calls() == ["begin", "extend", "extend", "abandon"]


@pytest.mark.parametrize("reply", [problem(409, "NOT_EXTENDED", "not_applied"), lambda _: asyncio.Event().wait()])
def test_the_async_client_cancels_the_function_at_the_local_deadline(reply):
    with pytest.raises(kvonce.LeaseLostError, match="LEASE_OVER"):
        run_async(Nodes(begin=[granted(lease_ms=100)], extend=[reply]), lambda _: asyncio.Event().wait())


def test_the_functions_own_timeout_is_not_a_lost_lease():
    with pytest.raises(TimeoutError):
        run_async(Nodes(), lambda _: asyncio.wait_for(asyncio.Event().wait(), 0.001))


def cancel_during(call, reply, *, cancel_all=False):
    """Cancel `once` while it waits for the first response to a call."""
    runs, answered = [], []

    async def respond(request):
        for task in asyncio.all_tasks() - {waiter} if cancel_all else [caller]:
            task.cancel()
        await asyncio.sleep(0.001)
        answered.append(call)
        return reply

    async def main():
        nonlocal caller, waiter
        waiter = asyncio.current_task()
        caller = asyncio.create_task(nodes.client(kvonce.AsyncClient).once("c", "k", runs.append))
        await asyncio.wait([caller])
        assert caller.cancelled()

    caller = waiter = None
    nodes = Nodes(**{call: [respond, reply]})
    asyncio.run(main())
    return nodes, runs, answered


def test_cancelling_begin_gives_the_grant_back():
    nodes, runs, _ = cancel_during("begin", granted())
    assert (runs, nodes.bodies("abandon")) == ([], [{"fence": 7, "not_sent": True}])


def test_cancellation_waits_for_the_completion():
    nodes, _, answered = cancel_during("complete", ok(status="processed"))
    assert (nodes.calls(), answered) == (["begin", "complete"], ["complete"])


def test_completion_survives_the_cancellation_of_every_task():
    nodes, _, _ = cancel_during("complete", ok(status="processed"), cancel_all=True)
    assert nodes.calls() == ["begin", "complete", "complete"]


def test_completion_survives_one_keyboard_interrupt():
    nodes = Nodes(complete=[KeyboardInterrupt(), ok(status="processed")])
    with pytest.raises(KeyboardInterrupt):
        nodes.client().once("c", "k", lambda _: 1)
    assert nodes.calls() == ["begin", "complete", "complete"]


def test_cancellation_while_returning_an_expired_grant_requests_no_other():
    async def cancel_caller(request):
        caller.cancel()
        await asyncio.sleep(0.001)
        return ok(status="abandoned")

    async def main():
        nonlocal caller
        caller = asyncio.current_task()
        await nodes.client(kvonce.AsyncClient).once("c", "k", pytest.fail)

    caller, nodes = None, Nodes(begin=[granted(lease_ms=0), granted()], abandon=[cancel_caller])
    with pytest.raises(asyncio.CancelledError):
        asyncio.run(main())
    assert nodes.calls() == ["begin", "abandon"]


def slow_first_begin(kind, reply_to_retry):
    """Return nodes that hold back the first grant until begin is retried. It has expired by then."""
    retried = threading.Event()

    def hold(request):
        assert retried.wait(DEADLINE), "begin was not retried"
        return granted(lease_ms=0, fence=1)

    def respond(request):
        retried.set()
        return reply_to_retry if request.content == nodes.requests[0].content else granted(fence=3)

    nodes = Nodes(begin=[hold if kind is kvonce.Client else lambda request: asyncio.to_thread(hold, request), respond])
    return nodes


def test_a_slow_begin_is_retried_within_its_lease(kind, monkeypatch):
    monkeypatch.setattr(_cluster, "_FIRST_ATTEMPT_LIMIT", 2 * DEADLINE)
    nodes = slow_first_begin(kind, granted(fence=1))
    assert nodes.client(kind).once("c", "k", lambda _: "done", lease=0.6) == "done"
    assert nodes.bodies("begin")[0] == nodes.bodies("begin")[1]


def test_a_grant_that_arrives_after_its_retry_found_the_message_uncertain_is_given_back(kind):
    nodes = slow_first_begin(kind, problem(409, "UNCERTAIN", "unknown"))
    assert nodes.client(kind).once("c", "k", lambda attempt: attempt.fence, lease=0.6) == 3
    assert {"fence": 1, "not_sent": True} in nodes.bodies("abandon")


def test_an_interrupted_first_renewal_gives_the_grant_back_by_its_token(clock):
    begin = [clock.after(500, granted()), problem(409, "UNCERTAIN", "unknown")]
    nodes = Nodes(begin=begin, extend=[clock.after(200, KeyboardInterrupt())])
    with pytest.raises(KeyboardInterrupt):
        nodes.client().once("c", "k", pytest.fail)
    assert nodes.bodies("abandon") == [{"fence": 7, "not_sent": True}]


def test_a_slow_attempt_is_not_sent_after_the_call_has_moved_on():
    """It could acquire a grant that nobody is waiting for."""
    step = Send(None, timeout=10, protected=False, patience=1)
    exchange = Exchange(step, transport=None)
    exchange.trace("http11.send_request_headers.started", {})
    step.progress.stopped = True
    exchange.trace("http11.receive_response_headers.started", {})
    with pytest.raises(httpx.ConnectTimeout):
        exchange.trace("http11.send_request_headers.started", {})


def test_cancelling_begin_also_cancels_its_attempt():
    async def cancel_caller(request):
        attempts.append(asyncio.current_task())
        caller.cancel()
        await asyncio.Event().wait()

    async def main():
        nonlocal caller
        client = Nodes(begin=[cancel_caller, granted()]).client(kvonce.AsyncClient)
        caller = asyncio.create_task(client.once("c", "k", pytest.fail, lease=600))
        await asyncio.wait([caller])
        assert [attempt.cancelled() for attempt in attempts] == [True]

    caller, attempts = None, []
    asyncio.run(main())


def test_a_function_that_holds_its_lease_for_long_is_logged_once(monkeypatch, caplog):
    async def fn(_):
        while nodes.calls().count("extend") < 3:  # noqa: ASYNC110 - the scripted nodes have no event
            await asyncio.sleep(0.001)

    start_renewing(monkeypatch)
    monkeypatch.setattr(Lease, "age", lambda _: 301, raising=False)
    nodes = Nodes()
    run_async(nodes, fn)
    assert caplog.messages == ["the function for message b'k' is still running after 301 s"]
