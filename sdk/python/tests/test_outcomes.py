"""How the end of an attempt is recorded: outages, shielding, limits and transactions."""

import asyncio
import functools
import inspect
import sqlite3
from contextlib import closing
from types import SimpleNamespace

import kvonce
import pytest
from kvonce._inbox import grant as _grant
from kvonce._inbox.lease import Lease
from kvonce._store.async_runner import AsyncRunner
from support import REFUSED, RESET, Nodes, granted, ok, problem

DEADLINE = 120
THEN = [kvonce.Op.increment("paid")]


@pytest.fixture(autouse=True)
def short_pause(monkeypatch):
    monkeypatch.setattr(_grant, "_RETRY_PAUSE", 0.001)


def staging(result):
    def fn(attempt):
        attempt.stage(then=THEN)
        if isinstance(result, BaseException):
            raise result
        return result

    return fn


async def finish(result):
    return await result if inspect.isawaitable(result) else result


async def close(client):
    await finish(client.close() if isinstance(client, kvonce.Client) else client.aclose())


@pytest.mark.parametrize("kind", [kvonce.Client, kvonce.AsyncClient])
@pytest.mark.parametrize(
    ("result", "call", "reply", "last_call"),
    [
        ("paid", "complete", ok(status="processed"), "complete"),
        ("paid", "complete", problem(409, "BELOW_MIN", "not_applied"), "abandon"),
        (kvonce.NotSent(), "abandon", ok(status="abandoned"), "abandon"),
    ],
)
def test_the_end_of_an_attempt_is_recorded_after_an_outage(single_attempt, kind, result, call, reply, last_call):
    async def main():
        client = nodes.client(kind)
        with pytest.raises((kvonce.OutcomeUnknownError, kvonce.NotSent)):
            await finish(client.once("c", "k", staging(result)))
        replies.append(reply)
        await close(client)

    def respond(request):
        return replies.pop() if replies else REFUSED

    replies = []
    nodes = Nodes(**{call: [respond]})
    asyncio.run(main())
    assert (replies, nodes.calls()[-1]) == ([], last_call)
    assert nodes.bodies(call)[0] == nodes.bodies(call)[-1]


@pytest.mark.parametrize("kind", [kvonce.Client, kvonce.AsyncClient])
def test_close_stops_waiting_for_a_completion(single_attempt, kind, caplog):
    async def main():
        client = Nodes(complete=[REFUSED]).client(kind, timeout=0.05)
        with pytest.raises(kvonce.OutcomeUnknownError):
            await finish(client.once("c", "k", lambda _: 1, timeout=DEADLINE))
        await close(client)
        while "stopped trying" not in caplog.text:  # noqa: ASYNC110 - a thread has no event to await
            await asyncio.sleep(0.001)

    asyncio.run(asyncio.wait_for(main(), DEADLINE))


def cancel_the_caller(nodes, rest_of_function):
    """Cancel a shielded call once its function has started, and then close the client."""

    async def main():
        async def fn(attempt):
            caller.cancel()
            await asyncio.wait([caller])
            return await rest_of_function(client)

        async with nodes.client(kvonce.AsyncClient) as client:
            caller = asyncio.create_task(client.once("c", "k", fn, shield=True))
            await asyncio.wait([caller])
        assert caller.cancelled()

    asyncio.run(asyncio.wait_for(main(), DEADLINE))


def test_a_shielded_function_survives_its_caller_and_renews(monkeypatch):
    async def wait_for_a_renewal(client):
        renewals = nodes.calls().count("extend")
        while nodes.calls().count("extend") == renewals:  # noqa: ASYNC110
            await asyncio.sleep(0.001)
        return await client.increment("paid")  # the client is being closed

    monkeypatch.setattr(Lease, "until_renewal", lambda _: 0.001)
    nodes = Nodes(ok(value=1))
    cancel_the_caller(nodes, wait_for_a_renewal)
    assert nodes.bodies("complete") == [{"fence": 7, "result": "1"}]


def test_losing_the_lease_cancels_a_shielded_function(monkeypatch, caplog):
    monkeypatch.setattr(Lease, "until_renewal", lambda _: 0.001)
    nodes = Nodes(extend=[problem(409, "FENCED", "not_applied")])
    cancel_the_caller(nodes, lambda _: asyncio.Event().wait())
    assert nodes.calls() == ["begin", "extend", "abandon"]
    assert "LeaseLostError" in caplog.text


@pytest.mark.parametrize(
    ("result", "rejections", "error"),
    [
        (object(), [], kvonce.ResultUnavailableError),
        ("big", [problem(413, "RESULT_TOO_LARGE", "not_applied")], kvonce.ResultUnavailableError),
        (kvonce.Declined(402), [], kvonce.Declined),
    ],
)
def test_every_completion_has_the_transaction(kind, result, rejections, error):
    nodes = Nodes(complete=[*rejections, ok(status="processed")])
    with pytest.raises(error):
        nodes.client(kind).once("c", "k", staging(result))
    assert [len(body["txn"]["then"]) for body in nodes.bodies("complete")] == [1] * (len(rejections) + 1)


def test_a_transaction_that_would_be_lost_cannot_be_staged():
    client, attempts = Nodes().client(), []
    client.once("c", "k", attempts.append)
    with pytest.raises(kvonce.InvalidArgumentError, match="has finished"):
        attempts[0].stage(then=THEN)
    with pytest.raises(kvonce.HandlerError, match="already staged"):
        client.once("c", "k", lambda attempt: [attempt.stage(then=THEN) for _ in range(2)])
    with pytest.raises(kvonce.HandlerError, match="record_failed"):
        client.once("c", "k", lambda attempt: attempt.stage(otherwise=THEN))


@pytest.mark.parametrize(("result", "error"), [(KeyboardInterrupt(), KeyboardInterrupt), (1, kvonce.HandlerError)])
def test_an_interruption_or_a_full_quota_does_not_count_toward_the_limit(result, error):
    nodes = Nodes(complete=[problem(507, "KEY_SPACE_FULL", "not_applied")])
    with pytest.raises(error):
        nodes.client().once("c", "k", staging(result), rerunnable=True, max_attempts=1)
    assert nodes.bodies("abandon") == [{"fence": 7, "not_sent": True, "reason": ""}]


def test_a_message_is_retried_if_its_dead_letter_does_not_fit(kind):
    nodes = Nodes(abandon=[problem(507, "INBOX_FULL", "not_applied"), ok(status="abandoned")])
    with pytest.raises(kvonce.GiveUp):
        nodes.client(kind).once("c", "k", staging(kvonce.GiveUp("bad")), rerunnable=True)
    assert nodes.bodies("abandon")[-1] == {"fence": 7, "not_sent": True, "reason": "GiveUp: bad"}


def test_a_nested_give_up_does_not_dead_letter_the_outer_message():
    nodes, fn = Nodes(), staging(kvonce.GiveUp())
    with pytest.raises(kvonce.GiveUp):
        nodes.client().once("c", "outer", lambda _: Nodes().client().once("c", "inner", fn), rerunnable=True)
    assert "give_up" not in nodes.bodies("abandon")[0]


@pytest.mark.parametrize(("fields", "expected"), [({"maybe_sent": True}, True), ({}, False)])
def test_only_the_cluster_decides_whether_an_earlier_attempt_may_have_sent(fields, expected):
    client = Nodes(begin=[ok(**granted().json() | {"attempts": 2} | fields)]).client()
    assert client.once("c", "k", lambda attempt: attempt.maybe_sent, idempotency_window=3600) is expected


@pytest.mark.parametrize(
    ("replies", "outcome"),
    [
        ([problem(409, "BELOW_MIN", "not_applied")], "not_applied"),
        ([RESET, problem(409, "BELOW_MIN", "not_applied")], "unknown"),
        ([RESET, problem(412, "COMPARE_FAILED", "not_applied")], "unknown"),
        ([RESET, problem(409, "DEAD", "not_applied")], "not_applied"),
    ],
)
def test_a_rejected_transaction_does_not_rule_out_a_lost_attempt(replies, outcome):
    with pytest.raises(kvonce.KvonceError) as raised:
        Nodes(process=replies).client().process("c", "k", then=THEN)
    assert raised.value.outcome == outcome


def test_a_shielded_function_does_not_start_after_its_lease(monkeypatch):
    def detach_after_a_stall(runner, work):
        monkeypatch.setattr(Lease, "remaining", lambda _: 0)
        return detach(runner, work)

    detach, nodes, runs = AsyncRunner.detach, Nodes(), []
    monkeypatch.setattr(AsyncRunner, "detach", detach_after_a_stall)
    with pytest.raises(kvonce.LeaseLostError):
        asyncio.run(nodes.client(kvonce.AsyncClient).once("c", "k", runs.append, shield=True))
    assert (runs, nodes.bodies("abandon")) == ([], [{"fence": 7, "not_sent": True}])


@pytest.mark.parametrize("begin", [granted(), ok(status="duplicate", result="kvonce-declined:402")])
def test_a_nested_decline_fails_the_outer_attempt(kind, begin):
    def outer(attempt):
        attempt.stage(then=THEN)
        Nodes(begin=[begin]).client().once("c", "inner", staging(kvonce.Declined(402)))

    nodes = Nodes()
    with pytest.raises(kvonce.HandlerError) as raised:
        nodes.client(kind).once("c", "outer", outer)
    assert (raised.value.action, raised.value.__cause__.result) == ("retry", 402)
    assert nodes.calls() == ["begin", "abandon"]
    assert "not_sent" not in nodes.bodies("abandon")[0]


@pytest.fixture
def sql_once():
    inbox = kvonce.SqlInbox("sqlite", "c")
    inbox._checked = True  # the checks reject a database in memory
    with closing(sqlite3.connect(":memory:")) as connection:
        inbox.create_schema(connection)
        connection.execute("BEGIN")
        yield functools.partial(inbox.once, connection, "k")


@pytest.mark.parametrize("error", [kvonce.NotSent(), kvonce.GiveUp(not_sent=True), kvonce.Declined()])
def test_a_function_of_the_sql_inbox_does_not_speak_for_the_outer_message(sql_once, error):
    def inner(_):
        raise error

    nodes = Nodes()
    with pytest.raises(kvonce.HandlerError if isinstance(error, kvonce.Declined) else type(error)):
        nodes.client().once("c", "outer", lambda _: sql_once(inner))
    assert [set(body) for body in nodes.bodies("abandon")] == [{"fence", "reason"}]


def test_a_nested_decline_cannot_acknowledge_a_message_of_the_sql_inbox(sql_once):
    with pytest.raises(kvonce.HandlerError):
        sql_once(lambda _: Nodes().client().once("c", "inner", staging(kvonce.Declined())))


@pytest.mark.parametrize("output", ["kvonce-declined:1", b"kvonce-declined:1"])
def test_a_serializer_cannot_produce_a_decline(output):
    nodes, serializer = Nodes(), SimpleNamespace(dumps=lambda _: output, loads=bytes)
    with pytest.raises(kvonce.ResultUnavailableError, match="must not start with kvonce-declined:"):
        nodes.client().once("c", "k", lambda _: 1, serializer=serializer)
    assert nodes.calls() == ["begin", "complete"]
