import math
import ssl

import kvonce
import pytest
from kvonce import Compare, Op
from support import Nodes, ok

KEYED_CALLS = [
    lambda client, key: client.get(key),
    lambda client, key: client.put(key, "v"),
    lambda client, key: client.delete(key),
    lambda client, key: client.increment(key),
    lambda client, key: client.compare_and_swap(key, None, "v"),
    lambda client, key: client.txn(then=[Op.get(key)]),
    lambda client, key: client.once("consumer", key, print),
    lambda client, key: client.once(key, "key", print),
]


@pytest.mark.parametrize("key", [None, "", b"", ".", b"..", 5, ["k"], "a\ud800", "k" * 70_000], ids=range(9))
def test_an_invalid_key_is_rejected_before_any_request(kind, key):
    nodes = Nodes()
    for call in KEYED_CALLS:
        with pytest.raises(kvonce.InvalidArgumentError, match=r"^(key|consumer) ") as caught:
            call(nodes.client(kind), key)
        assert caught.value.outcome == "not_applied"
    assert nodes.requests == []


def generator(attempt):
    yield


async def async_generator(attempt):
    yield


@pytest.mark.parametrize(
    ("cause", "call"),
    [
        ("value must be str or bytes", lambda c: c.put("k", None)),
        ("expected must be str or bytes", lambda c: c.compare_and_swap("k", 1, "v")),
        ("ttl must be more than 0", lambda c: c.put("k", "v", ttl=0)),
        ("ttl must be more than 0", lambda c: c.put("k", "v", ttl=math.nan)),
        ("ttl must be a number", lambda c: c.put("k", "v", ttl="1h")),
        ("timeout must be", lambda c: c.get("k", timeout=math.inf)),
        ("by must be from", lambda c: c.increment("k", 2**63)),
        ("by must be an int", lambda c: c.increment("k", 1.0)),
        ("min must be an int", lambda c: c.increment("k", min=True)),
        ("idempotency_key must", lambda c: c.delete("k", idempotency_key="")),
        ("idempotency_key must", lambda c: c.delete("k", idempotency_key="a\n")),
        ("prefix must be", lambda c: c.list(None)),
        ("transaction is empty", lambda c: c.txn()),
        ("then must be a list", lambda c: c.txn(then=Op.get("k"))),
        (r"compare\[0\] must be", lambda c: c.txn(compare=[Op.get("k")])),
        ("op must be one of", lambda c: Compare.number("k", "==", 1)),
        ("version must be from 0", lambda c: Compare.version("k", "=", -1)),
        ("exclude each other", lambda c: c.once("c", "k", print, rerunnable=True, idempotency_window=3600)),
        ("rerunnable must be", lambda c: c.once("c", "k", print, rerunnable="no")),
        ("pass fn", lambda c: c.once("c", "k")),
        ("body must be a function", lambda c: c.once("c", key=str, body="constant")),
        ("fn must be callable", lambda c: c.once("c", "k", "result")),
        ("must accept the attempt", lambda c: c.once("c", "k", lambda: 1)),
        ("generator function", lambda c: c.once("c", "k", generator)),
        ("generator function", lambda c: c.once("c", "k", async_generator)),
    ],
)
def test_an_invalid_argument_is_named(kind, cause, call):
    nodes = Nodes()
    with pytest.raises(kvonce.InvalidArgumentError, match=cause):
        call(nodes.client(kind))
    assert nodes.requests == []


def test_a_misspelled_option_is_rejected(kind):
    with pytest.raises(TypeError, match="rerunable"):
        Nodes().client(kind).once("c", "k", print, rerunable=True)


def test_the_blocking_client_rejects_a_coroutine_function():
    async def work(attempt):
        pass

    client = Nodes().client()
    with pytest.raises(kvonce.InvalidArgumentError, match="use AsyncClient"):
        client.once("c", "k", work)
    with pytest.raises(kvonce.InvalidArgumentError, match="use AsyncClient"):
        client.once("c", key=str)(work)


@pytest.mark.parametrize(
    ("cause", "options"),
    [
        ("must be a list", {"endpoints": None}),
        ("endpoints is empty", {"endpoints": " "}),
        ("must have the form", {"endpoints": "127.0.0.1:4301"}),
        ("must have the form", {"endpoints": "http://127.0.0.1:1,,http://127.0.0.1:2"}),
        ("no path", {"endpoints": "http://127.0.0.1:1/v1"}),
        ("port", {"endpoints": "http://127.0.0.1:70000"}),
        ("invalid host", {"endpoints": "http://127.0.0.999"}),
        ("credentials", {"endpoints": "http://user:s3cret@127.0.0.1"}),
        ("query", {"endpoints": "http://127.0.0.1?token=s3cret"}),
        ("token is empty", {"token": "\n"}),
        ("token contains", {"token": "Bearer s3cret"}),
        ("quotes", {"token": '"s3cret"\n'}),
        ("token must be a str", {"token": b"s3cret"}),
        ("cannot read token_file", {"token_file": "s3cret"}),
        ("token_file contains", {"token_file": __file__}),
        ("token_file must be a path", {"token_file": 3}),
        ("not both", {"token": "s3cret", "token_file": __file__}),
        ("cannot load ca_file", {"ca_file": __file__}),
        ("ca_file is empty", {"ca_file": ""}),
        ("cannot load cert_file", {"cert_file": __file__}),
        ("requires cert_file", {"key_file": __file__}),
        ("not both", {"ca_file": __file__, "ssl_context": ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)}),
        ("not encrypted", {"endpoints": "http://127.0.0.1:1", "ca_file": __file__}),
    ],
)
def test_an_invalid_client_option_is_named(kind, cause, options):
    with pytest.raises(kvonce.InvalidArgumentError, match=cause) as caught:
        kind(**{"endpoints": "https://127.0.0.1:1"} | options)
    assert "s3cret" not in str(caught.value)


def test_endpoints_tolerate_whitespace_and_a_trailing_slash():
    client = kvonce.Client(" http://127.0.0.1:1/ ,\nhttp://[::1]:2")
    assert repr(client) == "Client(['http://127.0.0.1:1', 'http://[::1]:2'])"


def test_a_closed_client_rejects_calls(kind):
    client = Nodes(ok(value=1)).client(kind)
    client.close()
    for call in KEYED_CALLS:
        with pytest.raises(kvonce.KvonceError, match="the client is closed"):
            call(client, "k")
