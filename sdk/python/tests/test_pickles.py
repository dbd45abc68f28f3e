"""Errors and results outlive an upgrade in task queues and caches, so a release's pickles must load.

To record a release's pickle, run this file with that release's sdk/python/src as PYTHONPATH.
"""

import pickle
from collections import Counter
from datetime import UTC, datetime
from pathlib import Path

import kvonce
from kvonce.asgi import Problem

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


def state(value: object) -> object:
    return (value.args, vars(value)) if isinstance(value, Exception) else value


def test_the_errors_and_results_that_a_release_pickled_still_load() -> None:
    expected = {type(value): value for value in errors() + values()}
    loaded = [value for path in PICKLES.glob("*.pickle") for value in pickle.loads(path.read_bytes())]
    assert loaded
    for value in loaded:
        assert state(value) == state(expected[type(value)])


if __name__ == "__main__":
    (PICKLES / f"{kvonce.__version__}.pickle").write_bytes(pickle.dumps(errors() + values()))
