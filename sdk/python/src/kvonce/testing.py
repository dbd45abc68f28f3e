"""Helpers for your tests: a disposable cluster, and duplicate deliveries."""

import asyncio
import atexit
import inspect
import os
import shutil
import socket
import subprocess
import tempfile
import time
import uuid
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path
from typing import Self, TypeVar

import httpx

from ._encoding import Json
from ._errors import InProgressError
from ._result import Receipt

__all__ = ["LocalNode", "async_twice", "twice"]

M = TypeVar("M")
T = TypeVar("T")

_TIMEOUT = 60.0
_PAUSE = 0.02
# A single node has no peers to wait for, so short timeouts only make it start sooner.
_FLAGS = ("--heartbeat-timeout=200ms", "--election-timeout=200ms", "--leader-lease-timeout=200ms", "--log-level=warn")


class LocalNode:
    """An empty one-node cluster on loopback. It runs until `close`, or until this process exits.

    Args:
        flags: Flags for the node, such as "--setting=inbox_lease_ms=1000".
        binary: The path of kvnode, if it is not in PATH.

    Attributes:
        url: The endpoint to pass to a client.
    """

    def __init__(self, *flags: str, binary: str | os.PathLike[str] = "kvnode") -> None:
        program = shutil.which(binary)
        if program is None:
            raise FileNotFoundError(f"cannot find the program {binary}; install kvnode and add its directory to PATH")
        while not self._start([program, *_FLAGS], flags):
            pass
        atexit.register(self.close)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def close(self) -> None:
        """Stop the node and delete its data."""
        atexit.unregister(self.close)
        self._cleanup.close()

    def _start(self, command: list[str], flags: tuple[str, ...]) -> bool:
        """Start the node. Return False if another process took one of its ports first."""
        name, (client, raft, http) = uuid.uuid4().hex, _free_addresses(3)
        self.url = f"http://{http}"
        with ExitStack() as cleanup:
            directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="kvonce-")))
            command += [f"--id={name}", f"--data-dir={directory / 'data'}", f"--initial-cluster={name}={raft}"]
            command += [f"--listen-client={client}", f"--listen-raft={raft}", f"--listen-http={http}"]
            # The node exits when its input closes, which happens even if this process is killed.
            command += ["--parent-pipe", *flags]
            env = {key: value for key, value in os.environ.items() if not key.startswith("KVNODE_")}
            with (directory / "log").open("wb") as log:
                process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log, stderr=log, env=env)
            cleanup.enter_context(process)
            cleanup.callback(process.kill)
            if self._becomes_ready(process, name):
                self._cleanup = cleanup.pop_all()
                return True
            output = (directory / "log").read_text(errors="replace")
        if any(f"{address}: bind:" in output for address in (client, raft, http)) and "in use" in output:
            return False
        raise RuntimeError(f"kvnode did not become ready:\n{output}")

    def _becomes_ready(self, process: "subprocess.Popen[bytes]", name: str) -> bool:
        deadline = time.monotonic() + _TIMEOUT
        with httpx.Client(base_url=self.url, trust_env=False, verify=False) as http:  # there is no TLS
            while process.poll() is None and time.monotonic() < deadline:
                with suppress(httpx.RequestError, ValueError):
                    if http.get("/readyz").is_success and _has_all_features(http.get("/v1/status").json(), name):
                        return True
                time.sleep(_PAUSE)
        return False


def _has_all_features(status: Json, name: str) -> bool:
    """The feature level can rise after a node is ready. The name excludes another test's node on the port."""
    members = status.get("members", [])
    return any(m["id"] == name and m.get("feature_level") == status.get("feature_level") for m in members)


def _free_addresses(count: int) -> list[str]:
    with ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{listener.getsockname()[1]}" for listener in listeners]


def twice(handle: Callable[[M], T], *messages: M) -> list[T]:
    """Deliver each message twice concurrently, and then twice more. Return the messages' results.

    A delivery that raises InProgressError is repeated. Any other exception propagates, and results
    that differ raise AssertionError. Receipts may differ in `replayed`; the original is returned.
    The caller must check that each side effect happened once.
    """

    def deliver(message: M) -> T:
        deadline = time.monotonic() + _TIMEOUT
        while True:
            try:
                result = handle(message)
            except InProgressError:
                if time.monotonic() >= deadline:
                    raise
                time.sleep(_PAUSE)
                continue
            if inspect.iscoroutine(result):
                result.close()
                raise TypeError("handle returned a coroutine; use async_twice")
            return result

    with ThreadPoolExecutor(2) as pool:
        return [_same(m, [result for _ in range(2) for result in pool.map(deliver, (m, m))]) for m in messages]


async def async_twice(handle: Callable[[M], Awaitable[T]], *messages: M) -> list[T]:
    """Like `twice`, for a coroutine function."""

    async def deliver(message: M) -> T:
        deadline = time.monotonic() + _TIMEOUT
        while True:
            try:
                return await handle(message)
            except InProgressError:
                if time.monotonic() >= deadline:
                    raise
                await asyncio.sleep(_PAUSE)

    async def deliver_pair(message: M) -> list[T]:
        return list(await asyncio.gather(deliver(message), deliver(message)))

    return [_same(m, await deliver_pair(m) + await deliver_pair(m)) for m in messages]


def _same(message: object, results: list[T]) -> T:
    if any(_as_replayed(result) != _as_replayed(results[0]) for result in results):
        raise AssertionError(f"the deliveries of {message!r} returned different results: {results!r}")
    return next((result for result in results if isinstance(result, Receipt) and not result.replayed), results[0])


def _as_replayed(result: object) -> object:
    return replace(result, replayed=True) if isinstance(result, Receipt) else result
