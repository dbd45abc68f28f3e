"""Objects outlive an upgrade in task queues and caches, so a release's pickles must load.

To record a release's pickles, run this file with that release's sdk/python/src as PYTHONPATH.
"""

import asyncio
import copy
import pickle
import sqlite3
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import kvonce
import pytest
from kvonce.asgi import Problem
from pickled_objects import connect, objects

PICKLES = Path(__file__).parent / "pickles"
# Times, process IDs, a name for the log, and a flag that the first message sets.
MAY_DIFFER = {"Throttle._due", "Database._idle", "Database._consumer", "SqlInbox._knows_retention"}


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


def state(value: object) -> object:
    return (value.args, vars(value)) if isinstance(value, Exception) else value


def test_the_errors_and_results_that_a_release_pickled_still_load() -> None:
    expected = {type(value): value for value in errors() + values()}
    loaded = [value for path in PICKLES.glob("*.pickle") for value in pickle.loads(path.read_bytes())]
    assert loaded
    for value in loaded:
        assert state(value) == state(expected[type(value)])


@pytest.fixture(params=sorted(PICKLES.glob("objects/*.pickle")), ids=lambda path: path.stem)
def released(request: pytest.FixtureRequest) -> Any:
    return pickle.loads(request.param.read_bytes())


@pytest.fixture
def database(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[sqlite3.Connection]:
    monkeypatch.chdir(tmp_path)
    with closing(connect()) as connection:
        yield connection


def assert_current(loaded: Any, new: Any) -> None:
    """Loading skips __init__, so a new attribute needs a default in its class."""
    assert type(loaded) is type(new)
    if isinstance(new, list):
        for pair in zip(loaded, new, strict=True):
            assert_current(*pair)
    elif type(new).__module__.startswith("kvonce."):
        for name, value in vars(new).items():
            assert hasattr(loaded, name)
            if f"{type(new).__name__}.{name}" not in MAY_DIFFER:
                assert_current(getattr(loaded, name), value)
    elif isinstance(new, Iterator):
        assert next(loaded) == next(new)
    else:
        assert loaded == new


@pytest.mark.parametrize("name", ["inboxes", "outboxes", "consumer", "async_consumer", "rabbit_source", "kafka_source"])
def test_a_pickled_object_has_its_settings_and_the_current_statements(released: Any, name: str) -> None:
    assert_current(released[name], objects()[name])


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


def test_pickled_classes_and_functions_are_the_current_ones(released: Any) -> None:
    for (module, name), value in released["exports"].items():
        if getattr(value, "__module__", "").startswith("kvonce"):
            assert value is getattr(sys.modules[module], name)


def test_a_pickled_lifetime_reports_its_loss(released: Any) -> None:
    for lifetime, code in zip(released["lifetimes"], ["EPHEMERAL_LOST", "LOCK_LOST"], strict=True):
        with pytest.raises(kvonce.KvonceError) as raised:
            lifetime.check()
        assert raised.value.code == code


def test_a_pickled_inbox_deduplicates_and_cleans_up(released: Any, database: sqlite3.Connection) -> None:
    inbox = released["inboxes"][0]
    inbox.create_schema(database)
    with database:
        database.execute("BEGIN")
        assert [inbox.once(database, "key", lambda _: 1), inbox.once(database, "key", lambda _: 2)] == [1, 1]
        database.execute("UPDATE kvonce_inbox_messages SET expires_at = 1")
    assert inbox.cleanup(database) == 1


def test_a_pickled_outbox_relays_its_events(released: Any, database: sqlite3.Connection) -> None:
    outbox, stop = released["outboxes"][0], threading.Event()
    outbox.create_schema(database)
    with database:
        database.execute("BEGIN")
        outbox.add(database, key="key", topic="topic")
    outbox.relay(connect, lambda _: stop.set(), stop)
    assert database.execute("SELECT * FROM kvonce_outbox_events").fetchall() == []


def test_pickled_consumers_decide(released: Any, database: sqlite3.Connection) -> None:
    released["inboxes"][0].create_schema(database)
    messages = [kvonce.BrokerMessage(body) for body in (b"2", b"2", b"1")]
    with closing(released["consumer"]) as consumer:
        assert [consumer.attempt(each).status for each in messages] == ["applied", "duplicate", "stale"]
    assert asyncio.run(released["async_consumer"].attempt_async(messages[0])).status == "waiting"


if __name__ == "__main__":
    (PICKLES / f"{kvonce.__version__}.pickle").write_bytes(pickle.dumps(errors() + values()))
    (PICKLES / "objects" / f"{kvonce.__version__}.pickle").write_bytes(pickle.dumps(objects()))
