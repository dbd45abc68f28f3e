"""Runs flows with blocking I/O."""

import os
import ssl
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import closing
from contextvars import copy_context
from dataclasses import replace
from functools import partial
from typing import TypeVar, cast

import httpx

from .._latch import Wait
from .flow import MAX_AWAITED, MAX_SPAWNED, Admit, Collect, Failure, Flow, Progress, Send, Sleep, Spawn, Step, slow
from .pool import NETWORK_ERRORS, Exchange, Pool, transport_options
from .workers import start_in_thread

T = TypeVar("T")


class Runner:
    def __init__(self, context: ssl.SSLContext, transport: httpx.BaseTransport | None) -> None:
        self._context = context
        self._transport = transport
        self._pool: Pool[httpx.BaseTransport, threading.Semaphore] = Pool(os.getpid(), threading.Semaphore)
        self._closed = False
        self._spawn_slots = {False: threading.Semaphore(MAX_SPAWNED), True: threading.Semaphore(MAX_AWAITED)}
        self._awaited_name = f"kvonce-completion-{id(self):x}"

    def run(self, flow: Flow[T]) -> T:
        """Run a flow. The first interruption of a protected step, such as Ctrl-C, repeats it."""
        deferred: BaseException | None = None
        try:
            step = next(flow)
            while True:
                try:
                    if deferred and not step.protected:
                        raise deferred
                    reply = self._perform(step)
                except BaseException as error:
                    if deferred or not step.protected or isinstance(error, Exception):
                        deferred, step = None, flow.throw(error)
                        continue
                    deferred = error
                else:
                    step = flow.send(reply)
        except StopIteration as stop:
            result: T = stop.value
        finally:
            if deferred:
                raise deferred
        return result

    def close(self, timeout: float) -> None:
        deadline = time.monotonic() + timeout
        for thread in threading.enumerate():  # a forked child has none of its parent's threads
            if thread.name == self._awaited_name and thread.is_alive():
                thread.join(min(max(0, deadline - time.monotonic()), threading.TIMEOUT_MAX))
        self._closed = True
        for transport in self._pool.drain():
            transport.close()

    def _perform(self, step: Step) -> object:
        if isinstance(step, Sleep):
            time.sleep(step.seconds)
            return None
        if isinstance(step, Wait):
            step.block()
            return None
        if isinstance(step, Spawn):
            self._spawn(step)
            return None
        if isinstance(step, Admit):
            return self._admit(step)
        if isinstance(step, Collect):
            _wait_for_first(step.attempts, step.timeout)
            return None
        if step.patience is None:
            return self._send(step)
        if step.likely_quick:
            return self._send(replace(step, timeout=step.patience))
        return self._send_in_background(step, step.patience)

    def _spawn(self, step: Spawn) -> None:
        slots = self._spawn_slots[step.awaited]

        def run() -> None:
            try:
                self.run(step.flow)
            finally:
                slots.release()

        if slots.acquire(blocking=False):
            name = self._awaited_name if step.awaited else "kvonce-background"
            try:
                threading.Thread(target=run, name=name, daemon=True).start()
            except RuntimeError:  # the interpreter is exiting, or has no more threads
                slots.release()

    def _send(self, step: Send) -> httpx.Response | Failure:
        return _exchange(self._transport, step) if self._transport else self._send_pooled(step)

    def _send_in_background(self, step: Send, patience: float) -> httpx.Response | Failure:
        progress = Progress(connecting=self._transport is None)  # the thread may start late
        step = replace(step, progress=progress)  # an interrupted step is repeated
        attempt: Future[httpx.Response | Failure] = Future()
        attempt.set_running_or_notify_cancel()  # a blocking read cannot be cancelled

        def send() -> None:
            try:
                attempt.set_result(self._send(step))
            except BaseException as error:
                attempt.set_exception(error)

        try:
            start_in_thread(partial(copy_context().run, send))  # the context carries the caller's trace
        except RuntimeError:  # the interpreter is exiting, or has no more threads
            return self._send(replace(step, timeout=patience))
        try:
            _wait_for_first([attempt, *step.earlier], patience)
        finally:
            step.progress.stopped = True
        return attempt.result() if attempt.done() else slow(attempt, step.progress)

    def _admit(self, step: Admit) -> Callable[[], None] | None:
        if self._pool.owner != os.getpid():  # a forked child must not share its parent's connections
            self._pool = Pool(os.getpid(), threading.Semaphore)
        slots = self._pool.slots[step.protected]
        return slots.release if slots.acquire(timeout=min(step.timeout, threading.TIMEOUT_MAX)) else None

    def _send_pooled(self, step: Send) -> httpx.Response | Failure:
        transport = self._pool.take(step.request.url) or httpx.HTTPTransport(**transport_options(self._context))
        reply = None
        try:
            reply = _exchange(transport, step)
            return reply
        finally:
            if isinstance(reply, httpx.Response) and not self._closed:
                self._pool.put(step.request.url, transport)
            else:
                transport.close()


def _wait_for_first(attempts: Iterable[Future[httpx.Response | Failure]], timeout: float) -> None:
    wait(attempts, min(timeout, threading.TIMEOUT_MAX), FIRST_COMPLETED)


def _exchange(transport: httpx.BaseTransport, step: Send) -> httpx.Response | Failure:
    exchange = Exchange(step, transport)
    step.request.extensions.update(timeout=exchange.timeouts, trace=exchange.trace)
    try:
        with closing(transport.handle_request(step.request)) as response:
            if not response.is_closed:  # a custom transport may have read the body
                response.stream = _BoundedStream(response.stream, exchange)
            response.read()
            return response
    except NETWORK_ERRORS as error:
        return exchange.failure(error)


class _BoundedStream(httpx.SyncByteStream):
    """Applies an attempt's deadline to a body that trickles in, which never triggers the read timeout."""

    def __init__(self, stream: object, exchange: Exchange) -> None:
        self._stream, self._exchange = cast(httpx.SyncByteStream, stream), exchange

    def __iter__(self) -> Iterator[bytes]:
        for position, chunk in enumerate(self._stream):
            if position > 0:
                self._exchange.check_deadline()
            yield chunk

    def close(self) -> None:
        self._stream.close()
