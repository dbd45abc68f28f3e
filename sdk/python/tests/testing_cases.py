"""Tests of kvonce.testing. They need kvnode in PATH, so sdk/conformance runs them."""

import asyncio
import itertools
import socket
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import suppress

import httpx
import kvonce
import pytest
from kvonce import testing


def is_listening(url):
    with suppress(ConnectionError), socket.create_connection(("127.0.0.1", httpx.URL(url).port)):
        return True
    return False


def test_a_node_ignores_the_environment_and_leaves_nothing(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setenv("KVNODE_CONFIG", str(tmp_path / "missing.yaml"))
    with testing.LocalNode("--setting=max_key_bytes=300") as node, kvonce.Client(node.url, timeout=60) as client:
        assert client.increment("n") == 1
        with pytest.raises(kvonce.KvonceError, match="KEY_TOO_LONG"):
            client.increment("n" * 301)
    assert list(tmp_path.iterdir()) == []


def test_a_node_starts_with_all_features(kvnode):
    status = httpx.get(kvnode.url + "/v1/status", trust_env=False, verify=False, timeout=60).json()
    assert [member["feature_level"] for member in status["members"]] == [status["feature_level"]]


def test_a_node_that_cannot_start_names_the_cause(tmp_path, monkeypatch):
    with pytest.raises(RuntimeError, match="--no-such-flag"):
        testing.LocalNode("--no-such-flag")
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(FileNotFoundError, match="install kvnode and add its directory to PATH"):
        testing.LocalNode()


def test_a_node_does_not_use_the_port_of_another(kvnode, monkeypatch):
    free = testing._free_addresses
    choices = [[*free(2), kvnode.url.removeprefix("http://")]]
    monkeypatch.setattr(testing, "_free_addresses", lambda count: choices.pop() if choices else free(count))
    with testing.LocalNode() as second:
        assert second.url != kvnode.url


def test_a_node_exits_when_its_parent_is_killed(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    script = "from kvonce.testing import LocalNode; node = LocalNode(); print(node.url, flush=True); input()"
    with subprocess.Popen([sys.executable, "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        url = parent.stdout.readline().decode().strip()
        assert is_listening(url)
        parent.kill()
    deadline = time.monotonic() + 60
    while is_listening(url):
        assert time.monotonic() < deadline
        time.sleep(0.02)


def test_twice_delivers_two_concurrent_pairs():
    pair, calls = threading.Barrier(2, timeout=60), []

    def handle(message):
        calls.append(message)
        pair.wait()
        return message.upper()

    assert testing.twice(handle, "a", "b") == ["A", "B"]
    assert calls == ["a"] * 4 + ["b"] * 4


def twice_with_asyncio(handle, *messages):
    return asyncio.run(testing.async_twice(lambda message: asyncio.to_thread(handle, message), *messages))


@pytest.mark.parametrize("twice", [testing.twice, twice_with_asyncio])
def test_twice_repeats_only_a_delivery_that_is_in_progress(twice):
    calls = itertools.count()

    def handle(message):
        if next(calls) == 0:
            raise kvonce.InProgressError("busy")
        return 1 / message

    assert twice(handle, 2) == [0.5]
    assert next(calls) == 5
    with pytest.raises(ZeroDivisionError):
        twice(handle, 0)
    with pytest.raises(AssertionError, match="the deliveries of 'm' returned different results"):
        twice(lambda _: next(calls), "m")


@pytest.mark.parametrize("twice", [testing.twice, twice_with_asyncio])
def test_twice_accepts_receipts_that_differ_only_in_being_replayed(kvnode, twice):
    with kvonce.Client(kvnode.url, timeout=60) as client:
        [processed] = twice(lambda key: client.process("c", key, then=[kvonce.Op.increment("n")]), "a")
        [handled] = twice(lambda key: client.handle("c", key, lambda _: "paid"), "b")
    assert (processed.txn.results[0].number, processed.replayed) == (1, False)
    assert (handled.result, handled.replayed) == ("paid", False)
    results = itertools.count()
    with pytest.raises(AssertionError, match="different results"):
        twice(lambda _: kvonce.Receipt(next(results), True, None), "m")


def test_twice_rejects_a_coroutine_function():
    with pytest.raises(TypeError, match="use async_twice"):
        testing.twice(asyncio.sleep, 0)
