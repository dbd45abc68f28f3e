"""A request that no node would read fails before it is sent."""

import httpx
import kvonce
import pytest
from kvonce import BatchItem, Op
from support import DECIDED, RESET, Nodes, ok

LONG_KEY = "k" * (300 << 10)
LARGE_VALUE = "v" * (7 << 20)
CALLS = {
    "list": lambda client: list(client.list(LONG_KEY)),
    "list to an end": lambda client: list(client.list("", end=LONG_KEY)),
    "consistent list": lambda client: client.list_consistent(LONG_KEY),
    "watch": lambda client: next(iter(client.watch(LONG_KEY))),
    "put": lambda client: client.put("k", LARGE_VALUE),
    "txn": lambda client: client.txn(then=[Op.put("k", LARGE_VALUE)]),
}


@pytest.mark.parametrize("call", CALLS.values(), ids=CALLS)
def test_an_oversized_request_is_not_sent(call):
    nodes = Nodes(RESET)
    with nodes.client(timeout=1) as client, pytest.raises(kvonce.KvonceError) as caught:
        call(client)
    assert (caught.value.code, caught.value.outcome, nodes.requests) == ("REQUEST_TOO_LARGE", "not_applied", [])
    assert nodes.registry_calls() == []


def test_an_oversized_message_does_not_halt_its_batch():
    nodes = Nodes(**{"process-batch": [ok(results=[{"status": "processed"}])], "process": [ok(status="processed")]})
    items = [BatchItem("large", then=[Op.put("k", LARGE_VALUE)]), BatchItem("small")]
    large, small = nodes.client().process_batch("c", items)
    assert (large.error.code, large.action, small.action) == ("REQUEST_TOO_LARGE", "retry", "ack")


def test_the_largest_key_and_value_are_sent():
    nodes = Nodes(httpx.Response(204, headers={"Kvonce-Revision": "7"} | DECIDED))
    assert nodes.client().put(b"\xff" * (64 << 10), b"v" * (6 << 20)) == 7
