"""keep_ttl, refresh and reverse listings."""

import json
from collections.abc import Callable
from itertools import islice

import httpx
import kvonce
import pytest
from kvonce import Op
from support import Nodes, ok

Kind = type[kvonce.Client]


def applied(number: int) -> httpx.Response:
    return ok(succeeded=True, revision=7, ops=[{"number": number, "deleted": 0, "length": 0}])


def page(keys: str, **more: str) -> httpx.Response:
    fields = {"value": "", "version": 1, "create_revision": 1, "mod_revision": 1}
    return ok(keys=[{"key": key, **fields} for key in keys], **more)


def test_single_calls_are_sent_as_transactions(kind: Kind) -> None:
    nodes = Nodes(applied(0), applied(1), applied(0))
    assert nodes.client(kind).put("k", "v", keep_ttl=True) == 7
    nodes.client(kind).refresh("k", 1.5)
    with pytest.raises(kvonce.KvonceError) as caught:
        nodes.client(kind).refresh("k", 1.5)
    assert (caught.value.code, caught.value.outcome) == ("NOT_FOUND", "not_applied")
    assert [json.loads(request.content)["then"] for request in nodes.requests[:2]] == [
        [{"put": {"key": "k", "value": "v", "keep_ttl": True}}],
        [{"refresh": {"key": "k", "ttl_ms": 1500}}],
    ]


@pytest.mark.parametrize(
    ("cause", "call"),
    [
        ("keep_ttl cannot be combined", lambda c: c.put("k", "v", ttl=1, keep_ttl=True)),
        ("keep_ttl cannot be combined", lambda c: c.compare_and_swap("k", "a", "b", ttl=1, keep_ttl=True)),
        ("keep_ttl cannot be combined", lambda c: Op.put("k", "v", ephemeral=True, keep_ttl=True)),
        ("keep_ttl must be", lambda c: c.put("k", "v", keep_ttl="no")),
        ("ttl must be", lambda c: c.refresh("k", 0)),
        ("ttl must be", lambda c: c.refresh("k", None)),
        ("reverse must be", lambda c: c.list(reverse="no")),
    ],
)
def test_invalid_arguments_are_not_sent(kind: Kind, cause: str, call: Callable[[kvonce.Client], object]) -> None:
    nodes = Nodes()
    with pytest.raises(kvonce.InvalidArgumentError, match=cause):
        call(nodes.client(kind))
    assert nodes.requests == []


def test_a_reverse_listing_fetches_growing_pages_as_needed() -> None:
    nodes = Nodes(page("dcb", next="/v1/kv?"), page("a"))
    listing = nodes.client().list(start="a", end="e", reverse=True)
    assert [entry.key for entry in islice(listing, 3)] == [b"d", b"c", b"b"]
    assert len(nodes.requests) == 1
    assert [entry.key for entry in listing] == [b"a"]
    queries = [[request.url.params[name] for name in ("start", "end", "limit")] for request in nodes.requests]
    assert queries == [["a", "e", "10"], ["a", "b", "30"]]
