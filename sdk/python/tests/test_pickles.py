"""Results and errors outlive an upgrade in task queues and caches, so a release's pickles must load.

To record a release's pickles, run this file with that release's sdk/python/src as PYTHONPATH.
"""

import asyncio
import copy
import pickle
import sqlite3
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import kvonce
import pytest
from kvonce._lifetime import Term
from kvonce._store.session_flows import _ephemeral_lost
from kvonce.asgi import Problem
from pickled_objects import connect, objects

PICKLES = Path(__file__).parent / "pickles"


def errors() -> list[object]:
    exports = [getattr(kvonce, name) for name in kvonce.__all__]
    kinds = [each for each in exports if isinstance(each, type) and issubclass(each, kvonce.KvonceError)]
    details = {"status": 409, "action": "dead_letter", "idempotency_key": "key", "retry_after": 1.5}
    return [
        *(kind("text", "CODE", "refused", **details) for kind in kinds),
        kvonce.NotSent("text"),
        kvonce.GiveUp("text", not_sent=True),
        kvonce.RetryLater("text", not_sent=True),
        kvonce.Declined({"reason": "funds"}),
        Problem(409, "CODE", "text", "unknown", [("retry-after", "1")]),
    ]


def values() -> list[object]:
    return [
        entry := kvonce.Entry(b"key", b"value", 1, 2, 3, 4.5),
        event := kvonce.Event("put", b"key", 3, entry),
        kvonce.WatchBatch((event,), 3, reset=True),
        kvonce.ConsistentListing((entry,), 3),
        compare := kvonce.Compare.exists("key"),
        op := kvonce.Op.put("key", "value"),
        result := kvonce.OpResult(entry, 1, 2, 3),
        txn := kvonce.TxnResult(True, (result,), 3),
        receipt := kvonce.Receipt(None, True, txn),
        fingerprint := kvonce.RawFingerprint(b"digest"),
        kvonce.BatchItem("key", compare=[compare], then=[op], fingerprint=fingerprint),
        kvonce.BatchResult(receipt, None),
        rejected := kvonce.RejectedKey("key", "dead"),
        kvonce.ImportReport(1, 2, [rejected]),
        kvonce.OutboxEvent("key", "topic", b"body", "order", {"name": "value"}),
        kvonce.OutboxStatus(2, 1, 3.5),
        kvonce.OutboxAttempt(2, 3.5),
        kvonce.BrokerMessage(b"body", {"name": "value"}, "topic", timestamp=datetime(2026, 1, 1, tzinfo=UTC)),
        kvonce.Decision("waiting", delay=1.5, key="key"),
        kvonce.ReplayReport(1, 2, Counter(stale=3)),
    ]


def result_with_lifetime() -> kvonce.TxnResult:
    """Return the result of a session's transaction that wrote an ephemeral key."""
    term = Term((0, 0), 1, "lapsed", _ephemeral_lost)
    return kvonce.TxnResult(True, (), 3, kvonce.Lifetime(term))


def state(value: object) -> object:
    return (value.args, vars(value)) if isinstance(value, Exception) else value


def test_the_errors_and_results_that_a_release_pickled_still_load() -> None:
    expected = {type(value): value for value in errors() + values()}
    loaded = [value for path in PICKLES.glob("*.pickle") for value in pickle.loads(path.read_bytes())]
    assert loaded
    for value in loaded:
        assert state(value) == state(expected[type(value)])


@pytest.mark.parametrize("path", sorted(PICKLES.glob("lifetimes/*.pickle")), ids=lambda path: path.stem)
def test_the_lifetime_of_a_result_that_a_release_pickled_reports_its_loss(path: Path) -> None:
    result = pickle.loads(path.read_bytes())
    with pytest.raises(kvonce.KvonceError) as raised:
        result.lifetime.check()
    assert raised.value.code == "EPHEMERAL_LOST"


@pytest.fixture
def unpickled() -> Any:
    """Return the objects as a worker process would receive them."""
    return pickle.loads(pickle.dumps(objects()))


@pytest.fixture
def database(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[sqlite3.Connection]:
    monkeypatch.chdir(tmp_path)
    with closing(connect()) as connection:
        yield connection


class TenantInbox(kvonce.SqlInbox):
    __slots__ = ("tenant",)


class TenantOutbox(kvonce.SqlOutbox):
    __slots__ = ("tenant",)


@pytest.mark.parametrize("subclass", [TenantInbox, TenantOutbox])
def test_a_subclass_with_slots_can_be_copied(subclass: Any) -> None:
    tables = subclass("sqlite", "name")
    tables.tenant = "first"
    for copied in copy.copy(tables), copy.deepcopy(tables), pickle.loads(pickle.dumps(tables)):
        assert (copied.tenant, copied.schema()) == ("first", tables.schema())


def test_a_pickled_inbox_deduplicates_and_cleans_up(unpickled: Any, database: sqlite3.Connection) -> None:
    inbox = unpickled["inbox"]
    inbox.create_schema(database)
    with database:
        database.execute("BEGIN")
        assert [inbox.once(database, "key", lambda _: 1), inbox.once(database, "key", lambda _: 2)] == [1, 1]
        database.execute("UPDATE kvonce_inbox_messages SET expires_at = 1")
    assert inbox.cleanup(database) == 1


def test_a_pickled_outbox_relays_its_events(unpickled: Any, database: sqlite3.Connection) -> None:
    outbox, stop = unpickled["outbox"], threading.Event()
    outbox.create_schema(database)
    with database:
        database.execute("BEGIN")
        outbox.add(database, key="key", topic="topic")
    outbox.relay(connect, lambda _: stop.set(), stop)
    assert database.execute("SELECT * FROM kvonce_outbox_events").fetchall() == []


def test_pickled_consumers_decide(unpickled: Any, database: sqlite3.Connection) -> None:
    unpickled["inbox"].create_schema(database)
    messages = [kvonce.BrokerMessage(body) for body in (b"2", b"2", b"1")]
    with closing(unpickled["consumer"]) as consumer:
        assert [consumer.attempt(each).status for each in messages] == ["applied", "duplicate", "stale"]
    assert asyncio.run(unpickled["async_consumer"].attempt_async(messages[0])).status == "waiting"


if __name__ == "__main__":
    (PICKLES / f"{kvonce.__version__}.pickle").write_bytes(pickle.dumps(errors() + values()))
    (PICKLES / "lifetimes" / f"{kvonce.__version__}.pickle").write_bytes(pickle.dumps(result_with_lifetime()))
