"""One request in the ASGI middleware: its buffered body, the application's task and its response."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator, MutableMapping
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, NamedTuple

from .._errors import NotSent
from .._store.async_runner import AsyncRunner
from .._stored_response import Problem, Response
from .buffer import Event, ResponseBuffer
from .request_identity import Request, first_of

Scope = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Event]]
Send = Callable[[Event], Awaitable[None]]
App = Callable[[Scope, Receive, Send], Awaitable[None]]
_StatusTest = Callable[[int], bool]

_log = logging.getLogger("kvonce")

# With these extensions, a part of the response would bypass the buffer.
_UNBUFFERED = ("http.response.pathsend", "http.response.zerocopysend", "http.response.trailers")
_TRANSIENT_STATUSES = (408, 425, 429)  # they ask for a retry, so they are never stored
_PIECE_BYTES = 64 << 10  # of one write, so that a slow caller is not taken for one that has stopped

_current_run: ContextVar["Run"] = ContextVar("kvonce.asgi")


def nothing_done() -> None:
    """Declare that this request has had no side effects that are unsafe to repeat.

    Its response is not stored, and a retry runs the handler again. Without a key, it has no effect.
    """
    if run := _current_run.get(None):
        run.nothing_done = True


class HandlerFailedError(Exception):
    """The handler may have had side effects, but has no response to store."""


class InterruptedHandlerError(Exception):
    """The middleware cancelled the handler before its response was complete."""


class Claim(NamedTuple):
    """The message under which a request runs."""

    service: str
    key: bytes
    rerunnable: bool
    refusals: frozenset[int]


class Run:
    """Stands between the server and the application, and buffers both directions."""

    def __init__(
        self, app: App, scope: Scope, receive: Receive, send: Send, limit: int, is_refusal: _StatusTest, grace: float
    ) -> None:
        self.scope = scope
        self.label = b""  # the message key, as logs show it
        self.claim: Claim | None = None
        self.body = b""
        self.task: asyncio.Task[None] | None = None
        self.nothing_done = False
        self.is_webhook = False  # it has a custom key and an anonymous caller
        self.commits_after_response: Callable[[], bool] = lambda: False
        self.buffer = ResponseBuffer(limit)
        self.started = asyncio.Event()  # the application has sent a part of the body
        self.responded = asyncio.Event()
        self._app, self._server_receive, self._server_send = app, receive, send
        self._unread: list[Event] = []
        self._is_refusal, self._grace = is_refusal, grace
        self._disconnected = asyncio.Event()
        self._writes = 0
        self._has_gap = False  # a part of the body could not be passed on
        self._interrupted = False
        self._storable = False
        self._awaits_commit = False  # the response is complete, but valid only if the application returns
        self._finished = asyncio.Event()
        outer = _current_run.get(None)  # A background task inherits a run that has finished.
        self._outer: Run | None = outer if outer and not outer._finished.is_set() else None

    def outer_claim(self, service: str, key: bytes) -> Claim | None:
        """Return the claim of an outer instance of the middleware that is running the same request."""
        if self._outer is None:
            return None
        claim = self._outer.claim
        if claim and (claim.service, claim.key) == (service, key):
            return claim
        return self._outer.outer_claim(service, key)

    async def read_body(self, request: Request, limit: int) -> bool:
        """Buffer the request's body. Return False if the caller disconnects first."""
        body, more = bytearray(), True
        while more:
            event = await self._server_receive()
            if event["type"] == "http.disconnect":
                return False
            body += event.get("body", b"")
            more = event.get("more_body", False)
            if len(body) > limit:
                raise Problem(413, "REQUEST_TOO_LARGE", f"request body exceeds {limit} bytes, the limit with a key")
        if not body and first_of(request.headers, "content-length").strip("0"):
            detail = "an outer handler consumed the request body; restore it, or run this middleware first"
            raise Problem(500, "BODY_CONSUMED", detail)
        self.body = bytes(body)
        self._unread = [{"type": "http.request", "body": self.body, "more_body": False}]
        return True

    async def pass_through(self) -> None:
        self._finished.set()
        self.responded.set()
        await self._app(self.scope, self._receive, self._server_send)

    async def execute(self, runner: AsyncRunner) -> Response:
        """Run the application until its response is final, and return it if it is to be stored."""
        # If the request is cancelled, only the client can make a shutdown wait for background tasks.
        self.task = runner.detach(self._call_app())
        self.task.add_done_callback(lambda _: self._finished.set())
        try:
            await self._finished.wait()
        except asyncio.CancelledError:  # the event loop is shutting down
            self.task.cancel()
            raise
        if self._interrupted and not self.nothing_done and not self._survived_interruption():
            raise InterruptedHandlerError("the response is incomplete, because the handler was cancelled")
        status = self.buffer.status if self._has_response() and self.buffer.has_declared_length() is not False else 0
        if self.nothing_done or self._is_refusal(status):
            raise NotSent(self._describe(status))
        if not status or self._is_failure(status):
            raise HandlerFailedError(self._describe(status))
        self._storable = True
        return self.buffer.response()

    def interrupt(self) -> bool:
        """Cancel the application, unless that was done before or its response is final."""
        if self.task is None or self._interrupted or self._finished.is_set():
            return False
        self._interrupted = True
        self.task.cancel()
        return True

    async def wait_for_disconnect(self) -> None:
        """Return when the caller has disconnected or stopped reading."""
        listener = asyncio.create_task(self._listen())
        try:
            await self._disconnected.wait()
        finally:
            listener.cancel()

    async def send_response(self) -> None:
        # Outer middleware might finish a partial response, and make it a success.
        if self._has_response() and not self._has_gap:
            for event in self.buffer.take():
                await self._server_send(event)

    async def _listen(self) -> None:
        """The body has been read, so the server has nothing else to report."""
        with suppress(Exception):  # then the connection is of no use either
            if (await self._server_receive())["type"] != "http.disconnect":
                await self.responded.wait()
        self._disconnected.set()

    def _is_failure(self, status: int) -> bool:
        """Report whether the caller may retry after the status, and expect another result."""
        if status >= 500 or status in _TRANSIENT_STATUSES:
            return True
        # A provider redelivers a webhook after any error status, such as the 404 of an event that
        # has overtaken its order. A 402 stays final, because a retry could turn a declined payment
        # into a charge.
        return self.is_webhook and status >= 400 and status != 402

    def _has_response(self) -> bool:
        return self.buffer.complete and not self._awaits_commit

    def _survived_interruption(self) -> bool:
        """An application that handles its cancellation may end a stream early, or report an error."""
        buffer = self.buffer
        return self._has_response() and buffer.status < 400 and bool(buffer.has_declared_length())

    def _describe(self, status: int) -> str:
        if status:
            return f"status {status}"
        error = self.task.exception() if self.task and self.task.done() and not self.task.cancelled() else None
        return repr(error) if error else "the response is incomplete"

    async def _call_app(self) -> None:
        _current_run.set(self)
        # Outer middleware may read what the application adds to the scope, so it is not copied.
        extensions = self.scope.get("extensions") or {}
        self.scope["extensions"] = {name: value for name, value in extensions.items() if name not in _UNBUFFERED}
        try:
            await self._app(self.scope, self._receive, self._send)
        except Exception as error:
            # The error may be a failed commit, but it may also come from a background task that ran
            # after a side effect such as a charge. The response is therefore still stored.
            if self._storable:
                text = "the handler of %r failed after its response was complete, and retries get that response: %r"
                _log.error(text, self.label, error)
            raise
        if not self._interrupted:  # An application that handles its cancellation may not have committed.
            self._awaits_commit = False

    async def _receive(self) -> Event:
        if self._unread:
            return self._unread.pop()
        await self._finished.wait()  # Frameworks cancel the handler when they see a disconnect.
        await self.responded.wait()
        return {"type": "http.disconnect"} if self._disconnected.is_set() else await self._server_receive()

    async def _send(self, event: Event) -> None:
        if event["type"] not in ("http.response.start", "http.response.body"):
            await self._server_send(event)
            return
        overflow = self.buffer.add(event)
        if event.get("body"):
            self.started.set()
        if overflow:
            await self._pass_on(overflow)
        if not self.buffer.complete:
            return
        self._awaits_commit = self.buffer.status < 500 and self.commits_after_response()
        if not self._awaits_commit:
            self._finished.set()
            await self.responded.wait()  # Background tasks start after the response has been sent.

    async def _pass_on(self, events: list[Event]) -> None:
        if self._has_gap or self.responded.is_set():
            # Yield to the event loop, or a handler that streams endlessly could block it.
            await asyncio.sleep(0)
            return
        writer, delivered = asyncio.create_task(self._write(events)), False
        try:
            with suppress(OSError):  # The caller has disconnected, which the application must not see.
                delivered = await self._wait_for_writer(writer)
        finally:
            writer.cancel()
            if not delivered:
                self._has_gap = True
                self._disconnected.set()

    async def _write(self, events: list[Event]) -> None:
        for piece in _pieces(events):
            await self._server_send(piece)
            self._writes += 1

    async def _wait_for_writer(self, writer: asyncio.Task[None]) -> bool:
        """Return False if it makes no progress for the grace."""
        while not writer.done():
            writes = self._writes
            await asyncio.wait([writer], timeout=self._grace)
            if self._writes == writes and not writer.done():
                _log.warning("the caller of %r has stopped reading for %g s", self.label, self._grace)
                return False
        writer.result()
        return True


def _pieces(events: list[Event]) -> Iterator[Event]:
    """Split large events. None of them may be the last of its response."""
    for event in events:
        body = event.get("body", b"")
        if not body:
            yield event
        for start in range(0, len(body), _PIECE_BYTES):
            yield {**event, "body": body[start : start + _PIECE_BYTES]}
