"""A watch with asyncio."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from functools import partial
from typing import Any, Self

import httpx

from .._cancellation import CancellationGuard
from .._events import WatchBatch
from .pool import NETWORK_ERRORS, transport_options
from .watch import Connect, WatchState, is_event_stream


class AsyncWatch:
    """The asyncio counterpart of `Watch`. Use it in `async with`, which starts it and closes it.

    Cancelling a wait for the next batch, as `asyncio.timeout` does, loses nothing: the next wait
    reconnects and resumes.
    """

    def __init__(self, state: WatchState, context: ssl.SSLContext, transport: httpx.AsyncBaseTransport | None) -> None:
        self._state, self._context, self._transport = state, context, transport
        self._connection = AsyncExitStack()
        # The transport of each node that rejected the watch, so that a retry needs no TLS handshake.
        self._idle: dict[tuple[str, bytes], httpx.AsyncBaseTransport] = {}
        self._chunks: AsyncIterator[bytes] | None = None
        self._wait: asyncio.Timeout | None = None
        self._closed = False

    async def __aenter__(self) -> Self:
        while not self._state.started and not self._closed:
            await self._advance()
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.aclose()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> WatchBatch:
        while not self._closed:
            if self._state.batches:
                return self._state.batches.popleft()
            await self._advance()
        raise StopAsyncIteration

    async def aclose(self) -> None:
        """End the iteration. Another task may call this to interrupt a wait for changes."""
        self._closed = True
        if not self._wait:
            await self._disconnect()
        elif not self._wait.expired():
            self._wait.reschedule(0)

    async def _advance(self) -> None:
        if self._wait:
            raise RuntimeError("another task is already reading this watch")
        keep = retrying = False
        try:
            self._state.check()
            step = None if self._chunks else self._state.connect()
            async with asyncio.timeout(step.delay + step.timeout if step else self._state.silence_limit) as self._wait:
                await (self._open(step) if step else self._read())
            keep, retrying = self._state.connected, True
        except NETWORK_ERRORS as error:  # includes TimeoutError
            self._state.disconnect(error)
            retrying = True
        finally:
            self._wait = None
            if not keep or self._closed:
                await self._disconnect(retrying)

    async def _open(self, step: Connect) -> None:
        await asyncio.sleep(step.delay)
        transport, node = self._transport, (step.request.url.scheme, step.request.url.netloc)
        if not transport:
            transport = self._idle.pop(node, None) or httpx.AsyncHTTPTransport(**transport_options(self._context))
            self._connection.push_async_callback(transport.aclose)
        step.request.extensions["trace"] = partial(self._trace, CancellationGuard())
        response = await transport.handle_async_request(step.request)
        self._connection.push_async_callback(response.aclose)
        if is_event_stream(response):
            self._chunks = response.aiter_bytes()
            await self._close_idle()
        else:
            await response.aread()
            self._state.reject(response)
            if not self._transport and self._state.count_rejection(step.request.url):
                self._idle[node] = transport
                self._connection.pop_all()

    async def _trace(self, guard: CancellationGuard, event: str, info: dict[str, Any]) -> None:
        await guard.trace(event, info)
        # httpcore leaks the socket if a handshake is cancelled. The caller's transport keeps its own.
        if event == "connection.connect_tcp.complete" and not self._transport:
            self._connection.push_async_callback(info["return_value"].aclose)

    async def _read(self) -> None:
        chunk = await anext(self._chunks, None) if self._chunks else None
        if chunk is None:
            self._state.disconnect(None)
        else:
            self._state.feed(chunk)

    async def _disconnect(self, retrying: bool = False) -> None:
        self._chunks = None
        await self._connection.pop_all().aclose()
        if self._closed or not retrying:
            await self._close_idle()

    async def _close_idle(self) -> None:
        while self._idle:
            await self._idle.popitem()[1].aclose()
