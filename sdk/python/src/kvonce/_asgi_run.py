"""One request in the ASGI middleware: its buffered body, the application's task and its response."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, MutableMapping
from contextvars import ContextVar
from typing import Any

from ._errors import NotSent
from ._request_identity import Headers, Request, first_of
from ._stored_response import Problem, Response

Scope = MutableMapping[str, Any]
Event = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Event]]
Send = Callable[[Event], Awaitable[None]]
App = Callable[[Scope, Receive, Send], Awaitable[None]]

_TRANSIENT_STATUSES = (408, 425, 429)  # the request had no effect, and a retry may succeed
# With these extensions, a part of the response would bypass the buffer.
_UNBUFFERED = ("http.response.pathsend", "http.response.zerocopysend", "http.response.trailers")

_current_run: ContextVar["Run"] = ContextVar("kvonce.asgi")
_running: set[asyncio.Task[None]] = set()  # the event loop keeps only weak references


def nothing_done() -> None:
    """Declare that this request has had no side effects that are unsafe to repeat.

    Its response is not stored, and a retry runs the handler again. Without a key, it has no effect.
    """
    if run := _current_run.get(None):
        run.nothing_done = True


class HandlerFailedError(Exception):
    """The handler may have had side effects, but has no response to store."""


class Run:
    """Stands between the server and the application, and buffers both directions."""

    def __init__(self, app: App, scope: Scope, receive: Receive, send: Send) -> None:
        self.scope = scope
        self.body = b""
        self.task: asyncio.Task[None] | None = None
        self.nothing_done = False
        self.unstored = False  # the handler finished with a response that is not meant to be stored
        self.responded = asyncio.Event()
        self._app, self._server_receive, self._server_send = app, receive, send
        self._unread: list[Event] = []
        self._events: list[Event] = []
        self._complete = False
        self._finished = asyncio.Event()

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

    async def execute(self) -> Response:
        """Run the application until its response is complete, and return it if it is to be stored."""
        self.task = asyncio.create_task(self._call_app())
        _running.add(self.task)
        self.task.add_done_callback(_running.discard)
        try:
            await self._finished.wait()
        except asyncio.CancelledError:  # the lease is lost
            self.task.cancel()
            raise
        status = self._events[0]["status"] if self._complete else 0
        self.unstored = self.nothing_done or not 0 < status < 500 or status in _TRANSIENT_STATUSES
        if self.nothing_done or status in _TRANSIENT_STATUSES:
            raise NotSent(self._describe(status))
        if self.unstored:
            raise HandlerFailedError(self._describe(status))
        body = b"".join(event.get("body", b"") for event in self._events)
        return Response(status, decode_headers(self._events[0].get("headers", ())), body)

    async def send_response(self) -> None:
        for event in self._events:
            await self._server_send(event)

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
        finally:
            self._finished.set()

    async def _receive(self) -> Event:
        if self._unread:
            return self._unread.pop()
        await self._finished.wait()  # Frameworks cancel the handler when they see a disconnect.
        await self.responded.wait()
        return await self._server_receive()

    async def _send(self, event: Event) -> None:
        if event["type"] not in ("http.response.start", "http.response.body"):
            await self._server_send(event)
            return
        if self._complete or (event["type"] == "http.response.start") == bool(self._events):
            raise RuntimeError(f"unexpected ASGI message {event['type']}")
        # The application may reuse its buffer, and its headers may be an iterator.
        copies = {name: kind(event[name]) for name, kind in (("headers", list), ("body", bytes)) if name in event}
        self._events.append({**event, **copies})
        if event["type"] == "http.response.body" and not event.get("more_body", False):
            self._complete = True
            self._finished.set()
            await self.responded.wait()  # Background tasks start after the response has been sent.


def decode_headers(headers: Iterable[tuple[bytes, bytes]]) -> Headers:
    return [(name.decode("latin-1").lower(), value.decode("latin-1")) for name, value in headers]
