"""Runs flows with asyncio."""

import asyncio
import logging
import ssl
from collections.abc import Callable, Coroutine
from contextlib import aclosing, suppress
from dataclasses import replace
from typing import Any, TypeVar

import httpx

from .._cancellation import CancellationGuard
from .._latch import Wait
from .flow import MAX_AWAITED, MAX_SPAWNED, Admit, Collect, Failure, Flow, Progress, Send, Sleep, Spawn, Step, slow
from .pool import NETWORK_ERRORS, Exchange, Pool, transport_options

T = TypeVar("T")

_log = logging.getLogger("kvonce")
_Pool = Pool[httpx.AsyncBaseTransport, asyncio.Semaphore]


class AsyncRunner:
    def __init__(self, context: ssl.SSLContext, transport: httpx.AsyncBaseTransport | None) -> None:
        self._context = context
        self._transport = transport
        self._pool: _Pool = Pool(None, asyncio.Semaphore)
        self._closed = False
        self._background: set[asyncio.Task[httpx.Response | Failure]] = set()
        self._spawned: set[asyncio.Task[None]] = set()
        self._awaited: set[asyncio.Task[None]] = set()
        self._detached: set[asyncio.Task[Any]] = set()

    async def run(self, flow: Flow[T], *, shield: bool = True) -> T:
        """Run a flow. With `shield`, cancellation is deferred while its steps are protected."""
        deferred: list[asyncio.CancelledError] = []
        try:
            step = next(flow)
            while True:
                try:
                    if deferred and not step.protected:
                        raise deferred.pop()
                    reply = await (self._shield(step, deferred) if shield and step.protected else self._perform(step))
                except GeneratorExit:
                    raise
                except BaseException as error:
                    step = flow.throw(error)
                else:
                    step = flow.send(reply)
        except StopIteration as stop:
            result: T = stop.value
        finally:
            if deferred:
                raise deferred[0]
        return result

    def detach(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run work in its own task, which the client never cancels."""
        task = asyncio.create_task(work, name="kvonce-shielded")
        self._detached.add(task)
        task.add_done_callback(self._detached.discard)
        return task

    async def wait_for_detached(self, timeout: float) -> None:
        await _wait(self._detached, timeout)
        if _awaitable(self._detached):
            _log.warning("closing the client while handlers are unfinished; an exit may leave their messages uncertain")

    async def close(self, timeout: float) -> None:
        await _wait(self._awaited, timeout)
        self._closed = True
        if spawned := _awaitable(self._spawned | self._awaited):
            for task in spawned:
                task.cancel()
            await asyncio.wait(spawned)
        for transport in self._current_pool().drain():
            await transport.aclose()

    async def _shield(self, step: Step, deferred: list[asyncio.CancelledError]) -> object:
        task = asyncio.create_task(self._perform(step))
        while not task.done():
            try:
                await asyncio.wait([task])
            except asyncio.CancelledError as cancellation:
                deferred[:] = deferred or [cancellation]
        if task.cancelled():  # a shutdown cancels every task; all steps are safe to repeat
            return await self._shield(step, deferred)
        return task.result()

    def _current_pool(self) -> _Pool:
        loop = asyncio.get_running_loop()
        pool = self._pool
        if pool.owner is not loop:  # connections and semaphores work only in their own event loop
            pool = self._pool = Pool(loop, asyncio.Semaphore)
        return pool

    async def _perform(self, step: Step) -> object:
        if isinstance(step, Sleep):
            await asyncio.sleep(step.seconds)
            return None
        if isinstance(step, Wait):
            await step.suspend()
            return None
        if isinstance(step, Spawn):
            self._spawn(step)
            return None
        if isinstance(step, Admit):
            return await self._admit(step)
        if isinstance(step, Collect):
            await asyncio.wait(step.attempts, timeout=step.timeout, return_when=asyncio.FIRST_COMPLETED)
            return None
        if step.patience is None:
            return await self._send(step)
        if step.likely_quick:
            return await self._send(replace(step, timeout=step.patience))
        return await self._send_in_background(step, step.patience)

    def _spawn(self, step: Spawn) -> None:
        tasks, limit = (self._awaited, MAX_AWAITED) if step.awaited else (self._spawned, MAX_SPAWNED)
        if len(tasks) < limit and not self._closed:
            task = asyncio.create_task(self.run(step.flow, shield=False), name="kvonce-background")
            tasks.add(task)
            task.add_done_callback(tasks.discard)

    async def _send(self, step: Send) -> httpx.Response | Failure:
        return await (_exchange(self._transport, step) if self._transport else self._send_pooled(step))

    async def _send_in_background(self, step: Send, patience: float) -> httpx.Response | Failure:
        step = replace(step, progress=Progress())  # an interrupted step is repeated
        attempt = asyncio.create_task(self._send(step))
        self._background.add(attempt)  # the event loop keeps only a weak reference
        attempt.add_done_callback(self._background.discard)
        try:
            await asyncio.wait([attempt, *step.earlier], timeout=patience, return_when=asyncio.FIRST_COMPLETED)
        except asyncio.CancelledError:
            attempt.cancel()
            raise
        step.progress.stopped = True
        return attempt.result() if attempt.done() else slow(attempt, step.progress)

    async def _admit(self, step: Admit) -> Callable[[], None] | None:
        slots = self._current_pool().slots[step.protected]
        if not slots.locked():  # the usual case needs no timer
            await slots.acquire()
            return slots.release
        try:
            async with asyncio.timeout(step.timeout):
                await slots.acquire()
        except TimeoutError:
            return None
        return slots.release

    async def _send_pooled(self, step: Send) -> httpx.Response | Failure:
        pool = self._current_pool()
        transport = pool.take(step.request.url) or httpx.AsyncHTTPTransport(**transport_options(self._context))
        reply = None
        try:
            reply = await _exchange(transport, step)
            return reply
        finally:
            if isinstance(reply, httpx.Response) and not self._closed:
                pool.put(step.request.url, transport)
            else:
                await transport.aclose()


async def _wait(tasks: set[asyncio.Task[Any]], timeout: float) -> None:
    """Wait until the timeout for the tasks, including those that are added in the meantime."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout):
            while pending := _awaitable(tasks):
                await asyncio.wait(pending)


def _awaitable(tasks: set[asyncio.Task[Any]]) -> list[asyncio.Task[Any]]:
    """Return the unfinished tasks for which the current one can wait."""
    loop, current = asyncio.get_running_loop(), asyncio.current_task()
    return [task for task in tasks if task.get_loop() is loop and task is not current and not task.done()]


class _AsyncExchange(Exchange):
    def __init__(self, step: Send, transport: object) -> None:
        super().__init__(step, transport)
        self._guard = CancellationGuard()
        self._stream: Any = None  # httpcore's network stream

    async def trace_async(self, event: str, info: dict[str, Any]) -> None:
        await self._guard.trace(event, info)
        self.trace(event, info)
        if event == "connection.connect_tcp.complete":
            self._stream = info["return_value"]
        elif event == "connection.start_tls.failed" and self._stream:
            await self._stream.aclose()  # httpcore leaks the socket if a handshake is cancelled


async def _exchange(transport: httpx.AsyncBaseTransport, step: Send) -> httpx.Response | Failure:
    exchange = _AsyncExchange(step, transport)
    step.request.extensions["trace"] = exchange.trace_async
    try:
        async with (
            asyncio.timeout(exchange.remaining()),
            aclosing(await transport.handle_async_request(step.request)) as response,
        ):
            await response.aread()
            return response
    except NETWORK_ERRORS as error:  # includes TimeoutError
        return exchange.failure(error)
    except AttributeError as error:
        # With uvloop, anyio raises this for a connection that the peer has just closed.
        if error.name != "getpeername":
            raise
        return exchange.failure(ConnectionResetError("the connection was closed"))
