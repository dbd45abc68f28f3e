"""A watch with blocking I/O."""

import socket
import ssl
import threading
from collections.abc import Generator
from contextlib import ExitStack, closing, suppress
from typing import Any, Self

import httpx

from .._events import WatchBatch
from .pool import NETWORK_ERRORS, transport_options
from .watch import Connect, WatchState, is_event_stream


class Watch:
    """An iterator over batches, with a connection of its own. `with` starts it and closes it."""

    def __init__(self, state: WatchState, context: ssl.SSLContext, transport: httpx.BaseTransport | None) -> None:
        self._state = state
        self._connector = _Connector(state, context, transport)
        self._stream: Generator[None, None, None] | None = None
        self._reading = threading.RLock()  # reentrant, because a signal handler may call close
        self._busy = False

    def __enter__(self) -> Self:
        while not self._state.started and not self._connector.closed:
            self._advance()
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> WatchBatch:
        while not self._connector.closed:
            if self._state.batches:
                return self._state.batches.popleft()
            self._advance()
        raise StopIteration

    def close(self) -> None:
        """End the iteration. Another thread may call this to interrupt a wait for changes."""
        self._connector.close()
        if self._reading.acquire(blocking=False):  # otherwise the reader cleans up
            try:
                if not self._busy:
                    self._drop_stream()
                    self._connector.close_idle()
            finally:
                self._reading.release()

    def _advance(self) -> None:
        with self._reading:
            self._busy, keep = True, False
            try:
                self._state.check()
                self._stream = self._stream or self._connector.stream(self._state.connect())
                next(self._stream, None)
                keep = self._state.connected
            except BaseException:
                self._connector.close_idle()
                raise
            finally:
                self._busy = False
                if not keep or self._connector.closed:
                    self._drop_stream()
                if keep or self._connector.closed:
                    self._connector.close_idle()

    def _drop_stream(self) -> None:
        stream, self._stream = self._stream, None
        if stream:
            stream.close()


class _Connector:
    """Reads connections. It is separate from Watch so that an abandoned watch is not in a cycle."""

    def __init__(self, state: WatchState, context: ssl.SSLContext, transport: httpx.BaseTransport | None) -> None:
        self._state, self._context, self._transport = state, context, transport
        self._closed = threading.Event()
        self._socket: socket.socket | None = None
        # The transport and network stream of each node that rejected the watch, as during an
        # election. Without them, every retry would cost the node a TLS handshake.
        self._idle: dict[tuple[str, bytes], tuple[httpx.BaseTransport, Any]] = {}

    @property
    def closed(self) -> bool:
        return self._closed.is_set()

    def close(self) -> None:
        self._closed.set()
        if connection := self._socket:
            with suppress(OSError):  # it is already closed
                connection.shutdown(socket.SHUT_RDWR)

    def close_idle(self) -> None:
        while self._idle:
            _, (transport, _) = self._idle.popitem()
            transport.close()

    def stream(self, step: Connect) -> Generator[None, None, None]:
        """Pass one response to the state, and yield after each chunk."""
        if self._closed.wait(step.delay):
            return
        node = step.request.url.scheme, step.request.url.netloc
        self._socket = None
        try:
            with ExitStack() as owner, ExitStack() as stack:
                transport = self._transport or owner.enter_context(self._take(node, stack))
                response = self._open(step, transport, stack)
                if not is_event_stream(response):
                    response.read()
                    self._state.reject(response)
                    if not self._transport and self._state.count_rejection(step.request.url):
                        self._idle[node] = transport, response.extensions["network_stream"]
                        owner.pop_all()
                    return
                for chunk in response.iter_bytes():
                    self._state.feed(chunk)
                    yield
        except NETWORK_ERRORS as error:
            self._state.disconnect(error)
        else:
            self._state.disconnect(None)

    def _take(self, node: tuple[str, bytes], stack: ExitStack) -> httpx.BaseTransport:
        if node not in self._idle:
            return httpx.HTTPTransport(**transport_options(self._context))
        transport, network_stream = self._idle.pop(node)
        with suppress(OSError):  # the connection is closed, so the transport opens another
            self._track(network_stream, stack)
        return transport

    def _open(self, step: Connect, transport: httpx.BaseTransport, stack: ExitStack) -> httpx.Response:
        def trace(event: str, info: dict[str, Any]) -> None:
            if event == "connection.connect_tcp.complete":
                self._track(info["return_value"], stack)

        timeouts = dict.fromkeys(("connect", "read", "write", "pool"), step.timeout)
        step.request.extensions.update(timeout=timeouts, trace=trace)
        response = stack.enter_context(closing(transport.handle_request(step.request)))
        timeouts["read"] = self._state.silence_limit  # httpcore looks it up again for the body
        if not self._socket and "network_stream" in response.extensions:  # a reused connection
            self._track(response.extensions["network_stream"], stack)
        return response

    def _track(self, network_stream: Any, stack: ExitStack) -> None:
        """Keep a duplicate of the socket, because TLS replaces the original object."""
        original = network_stream.get_extra_info("socket")
        self._socket = stack.enter_context(socket.fromfd(original.fileno(), original.family, original.type))
        if self.closed:
            self.close()
