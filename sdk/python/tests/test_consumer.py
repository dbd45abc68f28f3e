import sqlite3
import threading
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import kvonce
import pytest
from kvonce._consumer.loop import Delivery, Lane, Loop
from kvonce._consumer.replay import Replay
from support import Nodes, problem


@pytest.mark.parametrize("status", [403, 507])
def test_a_rejected_transaction_does_not_make_the_backlog_uncertain(status):
    nodes = Nodes(complete=[problem(status, "NOT_ALLOWED", "not_applied")])
    options = {"key": lambda m: m.body, "handler": lambda attempt, _: attempt.stage(then=[kvonce.Op.put("k", "v")])}
    with nodes.client() as client:
        rerunnable = kvonce.ClusterConsumer(client, "c", rerunnable=True, **options)
        assert rerunnable.attempt(kvonce.BrokerMessage(b"a")).status == "waiting"
        consumer = kvonce.ClusterConsumer(client, "c", idempotency_window=0, **options)
        for body in (b"b", b"c"):
            with pytest.raises(kvonce.HandlerError, match="transaction was rejected"):
                consumer.attempt(kvonce.BrokerMessage(body))
    assert nodes.calls().count("begin") == 2


def test_a_key_that_the_cluster_rejects_needs_a_dead_letter():
    with Nodes(begin=[problem(413, "KEY_TOO_LONG", "not_applied")]).client() as client:
        for key in ("", "long"):
            with pytest.raises(kvonce.KvonceError) as caught:
                client.once("c", key, lambda _: None)
            assert (caught.value.action, caught.value.needs_dead_letter) == ("retry", True)


@pytest.mark.parametrize("key", [str(None), "None:None", f"order/{float(1234567890123456789)}"])
def test_a_key_that_other_messages_would_share_needs_a_dead_letter(key):
    nodes = Nodes()
    with nodes.client() as client:
        with pytest.raises(kvonce.InvalidArgumentError, match="other messages would share") as caught:
            client.once("c", key, lambda _: None)
        consumer = kvonce.ClusterConsumer(client, "c", key=lambda _: key, handler=lambda *_: None, rerunnable=True)
        assert consumer.attempt(kvonce.BrokerMessage(b"a")).needs_dead_letter
    assert (caught.value.needs_dead_letter, nodes.calls()) == (True, [])


POSTFIX_ID = "<20270110065915.123456789E23@mail.example.com>"


@pytest.mark.parametrize("key", ["user/None", "none", "1234567890123456789", "7.12345E67-9ABC", POSTFIX_ID])
def test_a_key_that_resembles_a_placeholder_is_accepted(key):
    with Nodes().client() as client:
        assert client.once("c", key, lambda _: 1) == 1


def test_a_message_is_acknowledged_only_after_its_effect_is_committed(tmp_path: Path) -> None:
    inbox, stop = kvonce.SqlInbox("sqlite", "debits"), threading.Event()
    failures, committed_at_acknowledgment = [ValueError("the first attempt fails")], []

    def connect() -> sqlite3.Connection:
        return sqlite3.connect(tmp_path / "bank.db", check_same_thread=False)

    def debit(connection: sqlite3.Connection, message: kvonce.BrokerMessage) -> None:
        connection.execute("INSERT INTO debits VALUES (?)", (message.body,))
        if failures:
            raise failures.pop()

    def acknowledge() -> None:
        with closing(connect()) as other:
            committed_at_acknowledgment.append(other.execute("SELECT id FROM debits").fetchall())
        stop.set()

    def receive(loop: Loop) -> None:
        loop.add(Lane(), Delivery(kvonce.BrokerMessage(b"a"), acknowledge, copy=lambda _: None))
        assert loop.closing.wait(120), "the message was never acknowledged"

    with closing(connect()) as connection:
        connection.execute("CREATE TABLE debits (id BLOB)")
        inbox.create_schema(connection)
    consumer = kvonce.SqlConsumer(inbox, connect, key=lambda m: m.body, handler=debit, backoff=(0.001, 0.001))
    consumer.run(SimpleNamespace(_receive=receive), stop)
    assert committed_at_acknowledgment == [[(b"a",)]], "the acknowledgment must follow the commit"


def test_the_key_function_can_ask_for_a_retry() -> None:
    def key(_: kvonce.BrokerMessage) -> str:
        raise kvonce.RetryLater("the schema registry is down")

    with Nodes().client() as client:
        consumer = kvonce.ClusterConsumer(client, "c", key=key, handler=max, rerunnable=True, max_attempts=1)
        assert [consumer.attempt(kvonce.BrokerMessage(b"a")).status for _ in range(2)] == ["waiting"] * 2


def test_a_replay_does_not_promise_that_readmit_overrules_an_operator() -> None:
    dead = kvonce.KvonceError("rejected", "DEAD", "not_applied", action="dead_letter")
    replay = Replay(SimpleNamespace(), readmit=False, unlabeled=False)
    assert "an operator has rejected it, retry its key first" in replay._explain(kvonce.Decision("dead_letter", dead))
