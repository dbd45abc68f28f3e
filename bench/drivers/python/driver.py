"""The driver of `bench breadth` for Python's asyncio clients. Package breadth describes its input and output."""

import asyncio
import json
import statistics
import sys
import time
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import aetcd  # type: ignore[import-not-found]  # CI does not install it.
import kvonce

Job = dict[str, Any]
Read = Callable[[], Awaitable[bytes | None]]


class Kvonce:
    def __init__(self, endpoint: str) -> None:
        self.client = kvonce.AsyncClient(f"http://{endpoint}")
        self.session = self.client.session()

    async def aclose(self) -> None:
        await self.client.aclose()

    async def put(self, key: bytes, value: bytes) -> None:
        await self.client.put(key, value)

    async def get(self, key: bytes) -> bytes | None:
        entry = await self.client.get(key)
        return entry.value if entry else None

    async def put_all(self, keys: list[bytes], value: bytes) -> None:
        await self.client.txn(then=[kvonce.Op.put(key, value) for key in keys])

    async def list_values(self, prefix: bytes) -> list[bytes | None]:
        return [entry.value async for entry in self.client.list(prefix)]

    async def lock_and_unlock(self, name: bytes) -> None:
        lock = await self.session.lock(name.decode())
        await lock.unlock()

    @asynccontextmanager
    async def watch(self, key: bytes) -> AsyncIterator[Read]:
        async with self.client.watch(key) as batches:

            async def next_value() -> bytes | None:
                entry = (await anext(batches)).events[0].entry
                return entry.value if entry else None

            yield next_value


class Etcd:
    def __init__(self, endpoint: str) -> None:
        host, port = endpoint.split(":")
        self.client = aetcd.Client(host, int(port))

    async def aclose(self) -> None:
        await self.client.close()

    async def put(self, key: bytes, value: bytes) -> None:
        await self.client.put(key, value)

    async def get(self, key: bytes) -> bytes | None:
        entry = await self.client.get(key)
        return entry.value if entry else None

    async def put_all(self, keys: list[bytes], value: bytes) -> None:
        await self.client.transaction([], [self.client.transactions.put(key, value) for key in keys], [])

    async def list_values(self, prefix: bytes) -> list[bytes | None]:
        return [entry.value for entry in await self.client.get_prefix(prefix)]

    async def lock_and_unlock(self, name: bytes) -> None:
        lock = self.client.lock(b"locks/" + name)
        expect(await lock.acquire(), True)
        expect(await lock.release(), True)

    @asynccontextmanager
    async def watch(self, key: bytes) -> AsyncIterator[Read]:
        watch = await self.client.watch(key)
        events = aiter(watch)

        async def next_value() -> bytes | None:
            return bytes((await anext(events)).kv.value)

        yield next_value
        await watch.cancel()


def expect(got: object, want: object) -> None:
    if got != want:
        raise AssertionError(f"got {got!r:.40}, but expected {want!r:.40}")


class Caller:
    """Makes the calls of one job, and checks their results."""

    def __init__(self, store: Kvonce | Etcd, job: Job) -> None:
        self.store = store
        self.job = job
        self.key: bytes = job["key"].encode()
        self.value = Path(job["valueFile"]).read_bytes()
        further_keys = job["count"] if job["call"] == "txn" else 0
        self.txn_keys = [self.key] + [self.key + b"%d" % i for i in range(1, further_keys)]
        self.started = 0
        self.latencies: list[float] = []

    async def run(self) -> None:
        async with AsyncExitStack() as stack:
            read: Read = self.get
            if self.job["call"] == "event":
                read = await stack.enter_async_context(self.store.watch(self.key))
            deadline = time.perf_counter() + self.job["seconds"]
            await asyncio.gather(*(self.repeat(deadline, read) for _ in range(self.job["inFlight"])))

    async def repeat(self, deadline: float, read: Read) -> None:
        while time.perf_counter() < deadline and self.started < self.job["maxCalls"]:
            self.started += 1
            if self.job["pauseSeconds"]:
                await asyncio.sleep(self.job["pauseSeconds"])
            self.latencies.append(await self.call(read))

    async def call(self, read: Read) -> float:
        """Make one call, and return its latency."""
        start = time.perf_counter()
        match self.job["call"]:
            case "get-after-put" | "event":
                return await self.read_after_put(read)
            case "put":
                await self.store.put(self.key, self.value)
            case "get":
                expect(await self.get(), self.value)
            case "txn":
                await self.store.put_all(self.txn_keys, self.value)
            case "list":
                expect(len(await self.store.list_values(self.key)), self.job["count"])
            case "lock":
                await self.store.lock_and_unlock(self.key)
            case "watch":
                async with self.store.watch(self.key) as next_value:
                    await self.read_after_put(next_value)
            case unknown:
                raise ValueError(f"unknown call {unknown}")
        return time.perf_counter() - start

    async def get(self) -> bytes | None:
        return await self.store.get(self.key)

    async def read_after_put(self, read: Read) -> float:
        """Put a new value, and return how long it then takes to read it."""
        value = uuid.uuid4().hex.encode()
        await self.store.put(self.key, value)
        start = time.perf_counter()
        expect(await read(), value)
        return time.perf_counter() - start


async def serve(system: type[Kvonce | Etcd]) -> None:
    stores: dict[str, Kvonce | Etcd] = {}
    # A blocking read would keep the event loop from renewing the session.
    while line := await asyncio.to_thread(sys.stdin.readline):
        job = json.loads(line)
        if job["endpoint"] not in stores:
            stores[job["endpoint"]] = system(job["endpoint"])
        caller = Caller(stores[job["endpoint"]], job)
        await caller.run()
        report = {"calls": len(caller.latencies), "medianSeconds": statistics.median(caller.latencies)}
        print(json.dumps(report), flush=True)
    for store in stores.values():
        await store.aclose()


if __name__ == "__main__":
    asyncio.run(serve(Kvonce if sys.argv[1] == "kvonce" else Etcd))
