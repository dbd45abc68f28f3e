import base64
import json
import random
from datetime import timedelta
from urllib.parse import unquote_to_bytes

import httpx
import kvonce
import pytest
from kvonce import Compare, Op
from kvonce._encoding import bytes_field, dump_json
from support import DECIDED, Nodes, ok

PIECES = [b"..", b"%2e", b"%2F", b"\xff", *(character.encode() for character in '/.%?#+&="\\ \0aé😀\ufeff')]
WRITTEN = httpx.Response(204, headers={"Kvonce-Revision": "9"} | DECIDED)


def samples(seed, count=300):
    rng = random.Random(seed)
    for _ in range(count):
        data = b"".join(rng.choices(PIECES, k=rng.randint(1, 8))) if rng.random() < 0.8 else rng.randbytes(20)
        if data not in (b".", b".."):
            yield data


def field(fields, name):
    return fields[name].encode() if name in fields else base64.b64decode(fields[f"{name}_base64"])


def entry(key, value=b""):
    fields = {"version": 1, "create_revision": 2, "mod_revision": 2**64 - 1}
    for name, data in (("key", key), ("value", value)):
        try:
            fields[name] = data.decode()
        except UnicodeDecodeError:
            fields[f"{name}_base64"] = base64.b64encode(data).decode()
    return fields


def value_response(value: bytes) -> httpx.Response:
    headers = {"Kvonce-Version": "1", "Kvonce-Create-Revision": "2", "Kvonce-Mod-Revision": str(2**64 - 1)}
    return httpx.Response(200, content=value, headers=headers)


def test_any_key_and_value_survives_the_url_and_json():
    for key, value in zip(samples(1), samples(2), strict=False):
        nodes = Nodes(WRITTEN, ok(succeeded=True, ops=[], revision=1), value_response(value))
        client = nodes.client()
        assert client.put(key, value) == 9
        assert client.compare_and_swap(key, value, key)
        assert client.get(key) == kvonce.Entry(key, value, 1, 2, 2**64 - 1, None)
        put, txn, _ = nodes.requests
        _, _, _, segment = put.url.raw_path.partition(b"?")[0].split(b"/")
        assert (unquote_to_bytes(segment), put.content) == (key, value)
        [compare] = json.loads(txn.content)["compare"]
        assert (field(compare, "key"), field(compare, "value")) == (key, value)


def test_any_consumer_and_message_key_is_one_path_segment():
    for consumer, key in zip(samples(3, 100), samples(4), strict=False):
        nodes = Nodes()
        nodes.client().once(consumer, key, lambda _: None, body=key)
        assert [unquote_to_bytes(part) for part in nodes.requests[0].url.raw_path.split(b"/")[4:]] == [consumer, key]
        assert field(nodes.bodies("begin")[0], "body") == key


def test_a_listing_continues_after_the_last_key_of_each_page(kind):
    keys = sorted({b"+&" + key for key in samples(5)})

    def page(request):
        query = dict(pair.split(b"=") for pair in request.url.query.replace(b"+", b" ").split(b"&"))
        assert unquote_to_bytes(query[b"prefix"]) == b"+&"
        rest = [key for key in keys if key >= unquote_to_bytes(query[b"start"])]
        return ok(keys=[entry(key) for key in rest[:7]], **({"next": "/more"} if rest[7:] else {}))

    assert [found.key for found in Nodes(page).client(kind).list("+&", start=keys[3])] == keys[3:]


def test_a_listing_is_lazy():
    nodes = Nodes(ok(keys=[entry(b"a")], next="/more"))
    assert next(nodes.client().list()).key == b"a"
    assert len(nodes.requests) == 1


@pytest.mark.parametrize(("byte", "limit"), [(b"a", 1.01), (b"\0", 1.34), (b'"', 1.34), (b"\xff", 1.34)])
def test_json_does_not_inflate_a_value_beyond_base64(byte, limit):
    assert len(dump_json(bytes_field("value", byte * 100_000))) < limit * 100_000


@pytest.mark.parametrize(("ttl", "sent"), [(0.1, "100ms"), (1e-9, "1ms"), (timedelta(days=30), "2592000000ms")])
def test_durations_are_sent_as_milliseconds(ttl, sent):
    nodes = Nodes(WRITTEN)
    nodes.client().put("k", "v", ttl=ttl)
    assert nodes.requests[0].url.params["ttl"] == sent


@pytest.mark.parametrize(("key", "header"), [("order-1", "order-1"), (' a"b\\', '" a\\"b\\\\"')])
def test_an_idempotency_key_is_quoted_if_necessary(key, header):
    nodes = Nodes(WRITTEN)
    nodes.client().delete("k", idempotency_key=key)
    assert nodes.requests[0].headers["Idempotency-Key"] == header


def test_a_transaction_has_the_documented_form(kind):
    result = {"number": -(2**63), "deleted": 2, "length": 3, "previous": entry(b"k", b"v") | {"ttl_ms": 1500}}
    nodes = Nodes(ok(succeeded=False, ops=[result], revision=4))
    txn = nodes.client(kind).txn(
        compare=[Compare.number("a", ">", 2**63 - 1), Compare.exists("b"), Compare.mod_revision("c", "<", 2**64 - 1)],
        then=[Op.put("a", b"\xff", ttl=2), Op.increment("b", -3, min=0), Op.append("c", "x")],
        otherwise=[Op.get("k"), Op.delete("a"), Op.delete_range("a", "")],
    )
    assert json.loads(nodes.requests[0].content) == {
        "compare": [
            {"key": "a", "op": ">", "number": 2**63 - 1},
            {"key": "b", "op": "=", "exists": True},
            {"key": "c", "op": "<", "mod_revision": 2**64 - 1},
        ],
        "then": [
            {"put": {"key": "a", "value_base64": "/w==", "ttl_ms": 2000}},
            {"increment": {"key": "b", "by": -3, "min": 0}},
            {"append": {"key": "c", "suffix": "x"}},
        ],
        "else": [{"get": {"key": "k"}}, {"delete": {"key": "a"}}, {"delete_range": {"start": "a", "end": ""}}],
    }
    found = kvonce.Entry(b"k", b"v", 1, 2, 2**64 - 1, 1.5)
    assert txn == kvonce.TxnResult(False, (kvonce.OpResult(found, -(2**63), 2, 3),), 4)
