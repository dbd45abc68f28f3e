"""Holds back an ASGI application's response until it is stored."""

import hashlib
from collections.abc import Iterable, MutableMapping
from typing import Any

from .._stored_response import BODILESS, Headers, Response
from .request_identity import first_of

Event = MutableMapping[str, Any]


class ResponseBuffer:
    """The events of a response that the server has not received yet."""

    def __init__(self, limit: int) -> None:
        self.status = 0
        self.headers: Headers = []
        self.complete = False
        self.passed_on = False
        self._limit = limit
        self._events: list[Event] = []
        self._size = self._buffered = 0
        self._digest = hashlib.sha256()  # of the part that was passed on

    def add(self, event: Event) -> list[Event]:
        """Return the events to pass on now, because the body is too large to store anyway.

        The latest bytes are always held back, so that the response is recorded before it ends.
        """
        is_start = event["type"] == "http.response.start"
        if self.complete or is_start == bool(self.status):
            raise RuntimeError(f"unexpected ASGI message {event['type']}")
        # The application may reuse its buffer, and its headers may be an iterator.
        copies = {name: kind(event[name]) for name, kind in (("headers", list), ("body", bytes)) if name in event}
        event = {**event, **copies}
        size = len(event.get("body", b""))
        overflow = self._overflow() if size and self._buffered > self._limit else []
        self._events.append(event)
        self._size, self._buffered = self._size + size, self._buffered + size
        if is_start:
            self.status, self.headers = event["status"], decode_headers(event.get("headers", ()))
        elif not event.get("more_body", False):
            self.complete = True
        return overflow

    def take(self) -> list[Event]:
        events, self._events, self._buffered = self._events, [], 0
        return events

    def has_declared_length(self) -> bool | None:
        """Report whether the body is as long as its Content-Length, or None if it has none."""
        length = first_of(self.headers, "content-length")
        return self._size >= int(length) if length.isdecimal() and self.status not in BODILESS else None

    def response(self) -> Response:
        if not self.passed_on:
            return Response(self.status, self.headers, self._body())
        digest = self._digest.copy()
        digest.update(self._body())
        return Response(self.status, self.headers, digest=digest.digest())

    def _overflow(self) -> list[Event]:
        self.passed_on = True
        self._digest.update(self._body())
        return self.take()

    def _body(self) -> bytes:
        return b"".join(event.get("body", b"") for event in self._events)


def decode_headers(headers: Iterable[tuple[bytes, bytes]]) -> Headers:
    return [(name.decode("latin-1").lower(), value.decode("latin-1")) for name, value in headers]
