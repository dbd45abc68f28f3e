"""Keeps one connection of a psycopg pool from the handlers' transactions.

If they held them all, handlers that also use the pool itself would wait for each other. SQLAlchemy
does not expose its pool's limit, and a Django handler uses only its thread's connection.
"""

import asyncio
import threading
from collections.abc import Iterator
from concurrent.futures import Future, wait
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any
from weakref import WeakKeyDictionary

from .._errors import UnavailableError

_lock = threading.Lock()
# Each pool's claims in their order of arrival. The first ones have the slots.
_queues: WeakKeyDictionary[Any, list["Claim"]] = WeakKeyDictionary()
_enclosing: ContextVar[tuple["Claim", ...]] = ContextVar("kvonce_pool_claims", default=())


class Claim:
    """A transaction's request for a slot, of which a pool has one for each connection but the last."""

    def __init__(self, pool: Any) -> None:
        self._pool = pool
        self._granted: Future[None] = Future()  # Both threads and tasks can wait for it.

    def is_granted(self) -> bool:
        return self._granted.done()

    async def wait(self, is_async: bool) -> None:
        """Wait for as long as the pool lets a caller wait for a connection."""
        if is_async:
            await asyncio.wait([asyncio.wrap_future(self._granted)], timeout=self._pool.timeout)
        else:
            wait([self._granted], timeout=self._pool.timeout)
        if not self.is_granted():
            text = (
                f"the transaction did not begin, because {self._pool.max_size - 1} others hold all but the last "
                "connection of the pool; enlarge the pool, or lower the concurrency"
            )
            raise UnavailableError(text, "UNAVAILABLE", "not_applied")


def needs_slot(pool: Any) -> bool:
    if getattr(pool, "max_size", 0) < 2:
        return False
    # The free connection is meant for a consumer that a handler calls too.
    return not any(claim in _queues.get(pool, ()) for claim in _enclosing.get())


@contextmanager
def claiming_slot(pool: Any) -> Iterator[Claim]:
    claim = Claim(pool)
    with _lock:
        queue = _queues.setdefault(pool, [])
        queue.append(claim)
        _grant(queue, pool)
    token = _enclosing.set((*_enclosing.get(), claim))
    try:
        yield claim
    finally:
        with _lock:
            queue.remove(claim)
            _grant(queue, pool)
        _enclosing.reset(token)


def _grant(queue: list[Claim], pool: Any) -> None:
    slots = max(pool.max_size - 1, 1)  # The application can resize the pool.
    for claim in queue[:slots]:
        if not claim.is_granted():
            claim._granted.set_result(None)
