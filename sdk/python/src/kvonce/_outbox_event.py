"""The outbox's events and their validation."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, replace

from ._encoding import to_bytes
from ._errors import InvalidArgumentError, invalid

_MAX_HEADERS_BYTES = 8 << 10


@dataclass(frozen=True)
class OutboxEvent:
    """What a relay passes to its publisher."""

    key: str
    topic: str
    body: bytes
    order_key: str | None
    headers: Mapping[str, str]

    @property
    def all_headers(self) -> dict[str, str]:
        """The headers to send: the event's own, Idempotency-Key and, if it has one, Order-Key."""
        return {**self.headers, "Idempotency-Key": self.key} | ({"Order-Key": self.order_key} if self.order_key else {})


@dataclass(frozen=True)
class OutboxStatus:
    """The number of unpublished events, how many of them have failed, and the oldest one's age in seconds."""

    events: int
    failing: int
    oldest_age: float


def without_invalid_trace_headers(event: OutboxEvent) -> OutboxEvent:
    """Drop the optional trace headers that would fail the transaction. Their values come from callers."""
    if not isinstance(event.headers, Mapping):
        return event  # check_event rejects it.
    headers = dict(event.headers)
    for optional in ("baggage", "tracestate"):
        size = sum(len(f"{name}{value}".encode(errors="replace")) for name, value in headers.items())
        for name in [name for name in headers if str(name).lower() == optional]:
            if size > _MAX_HEADERS_BYTES or not _is_valid_header(name, headers[name]):
                del headers[name]
    return replace(event, headers=headers)


def _is_valid_header(name: str, value: str) -> bool:
    try:
        _check_headers({name: value})
    except InvalidArgumentError:
        return False
    return True


def check_event(event: OutboxEvent, limit: int) -> None:
    size = check_text("the key", event.key) + check_text("the topic", event.topic) + len(event.body)
    if event.order_key not in (None, ""):
        size += check_text("the order key", event.order_key)
    size += _check_headers(event.headers)
    if size > limit:
        raise invalid(f"the event {event.key!r} has {size} bytes, but the limit is {limit}; see max_event_bytes")


def _check_headers(headers: object) -> int:
    if not isinstance(headers, Mapping):
        raise invalid(f"headers must be a mapping, not {type(headers).__name__}")
    size = 0
    for name, value in headers.items():
        if not isinstance(name, str) or not re.fullmatch(r"[A-Za-z0-9_.-]{1,128}", name):
            raise invalid(f'the header name {name!r:.130} must have 1 to 128 letters, digits or "_.-"')
        if re.fullmatch(r"idempotency-key|order-key|kvonce-.*", name.lower()):
            raise invalid(f"the header name {name} is reserved")
        size += len(name) + check_text(f"the header {name}", value, _MAX_HEADERS_BYTES)
    if size > _MAX_HEADERS_BYTES:
        raise invalid(f"the headers have {size} bytes, but the limit is {_MAX_HEADERS_BYTES}")
    return size


def check_text(field: str, text: object, limit: int = 255) -> int:
    """Reject text that some protocol would change, and return its size."""
    if not isinstance(text, str):
        raise invalid(f"{field} must be a str, not {type(text).__name__}")
    if re.search(r"[\x00-\x1f\x7f-\x9f\ud800-\udfff]", text):
        raise invalid(f"{field} contains a control character, such as a line break, or a lone surrogate")
    if text.strip(" ") != text:
        raise invalid(f"{field} starts or ends with a space")
    size = len(to_bytes(field, text))
    if not 1 <= size <= limit:
        raise invalid(f"{field} has {size} bytes; it must have 1 to {limit}")
    return size
