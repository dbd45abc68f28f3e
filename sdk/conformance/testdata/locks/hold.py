"""Holds locks for TestHeldLocks. For each line of input, it prints how many it acquired and lost."""

import asyncio
import os
import sys
import time

import kvonce

ENDPOINTS, COUNT = os.environ["ENDPOINTS"].split(","), int(os.environ["LOCKS"])
OPTIONS = {"token": os.environ["TOKEN"], "ca_file": os.environ["CA_FILE"]}
DEADLINE = time.monotonic() + 20  # for acquiring the locks


def report(locks: list[kvonce.Lock] | list[kvonce.AsyncLock]) -> None:
    for _ in sys.stdin:
        print(len(locks), sum(lock.lost.is_set() for lock in locks), flush=True)


def hold() -> None:
    session, locks = kvonce.Client(ENDPOINTS, **OPTIONS).session(), []
    try:
        while len(locks) < COUNT and time.monotonic() < DEADLINE:
            locks.append(session.lock(f"lock-{len(locks)}", wait=10))
    except kvonce.KvonceError as error:
        print(error, file=sys.stderr)
    report(locks)


async def hold_async() -> None:
    session, locks = kvonce.AsyncClient(ENDPOINTS, **OPTIONS).session(), []
    try:
        while len(locks) < COUNT and time.monotonic() < DEADLINE:
            locks.append(await session.lock(f"lock-{len(locks)}", wait=10))
    except kvonce.KvonceError as error:
        print(error, file=sys.stderr)
    await asyncio.to_thread(report, locks)


if sys.argv[1] == "python-async":
    asyncio.run(hold_async())
else:
    hold()
