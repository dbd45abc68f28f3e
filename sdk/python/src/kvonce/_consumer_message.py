"""What a consumer receives, and what it decides."""

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Literal

from ._errors import KvonceError

CONSUMER_HEADER = "kvonce-consumer"
REASON_HEADER = "kvonce-reason"
CODE_HEADER = "kvonce-code"
TIMESTAMP_HEADER = "kvonce-timestamp"

_MAX_HEADER_BYTES = 512


@dataclass(frozen=True)
class BrokerMessage:
    """A message as the key function and the handler see it, also in a replay.

    Attributes:
        body: The content. It is empty for a Kafka tombstone.
        headers: The headers as text. Bytes that are not UTF-8 are decoded with `surrogateescape`.
        topic: Kafka's topic, or RabbitMQ's routing key.
        id: RabbitMQ's `message_id`.
        record_key: The key of a Kafka record, which usually identifies an entity and not a message.
        properties: RabbitMQ's properties, as pika provides them.
    """

    body: bytes
    headers: Mapping[str, str] = field(default_factory=dict)
    topic: str = ""
    id: str | None = None
    record_key: bytes | None = None
    partition: int | None = None
    offset: int | None = None
    timestamp: datetime | None = None
    exchange: str = ""
    properties: Any = None

    def json(self) -> Any:
        """Parse the body."""
        return json.loads(self.body)


Status = Literal["applied", "duplicate", "stale", "failed", "waiting", "dead_letter"]


@dataclass(frozen=True)
class Decision:
    """The result of one attempt. Acknowledge the message unless `retry` or `needs_dead_letter` is set.

    Attributes:
        status: What happened. Only "failed" counts toward the attempt limit.
        error: The cause, unless the message was applied or is a duplicate.
        delay: The seconds to wait before a retry.
        key: The message's key, for logs.
        headers: The headers to add to a dead letter.
    """

    status: Status
    error: Exception | None = None
    delay: float = 0.0
    key: str = ""
    headers: Mapping[str, str] = field(default_factory=dict)

    @property
    def retry(self) -> bool:
        """Whether to attempt the message again after `delay`."""
        return self.status in ("failed", "waiting")

    @property
    def needs_dead_letter(self) -> bool:
        """Whether to copy the message to the dead-letter target, and acknowledge it once that is confirmed."""
        return self.status == "dead_letter"

    @property
    def code(self) -> str:
        """The code of the error, if it is a KvonceError."""
        return self.error.code if isinstance(self.error, KvonceError) else ""


def dead_letter(consumer: str, error: Exception, key: str = "") -> Decision:
    headers = {CONSUMER_HEADER: header_value(consumer), REASON_HEADER: header_value(describe_error(error))}
    if isinstance(error, KvonceError):
        headers[CODE_HEADER] = error.code
    return Decision("dead_letter", error, key=key, headers=headers)


def causes(error: BaseException | None) -> Iterator[BaseException]:
    """Yield an error and its first causes, whose chain can have a cycle."""
    for _ in range(10):
        if error is not None:
            yield error
            error = error.__cause__ or error.__context__


def describe_error(error: BaseException | None) -> str:
    try:
        return str(error) if isinstance(error, KvonceError) else f"{type(error).__name__}: {error}"
    except Exception:  # a broken __str__
        return type(error).__name__


def header_value(text: str) -> str:
    """Return one line of printable text, as Go's adapters do."""
    line = "".join(c if c.isprintable() else " " for c in text[:_MAX_HEADER_BYTES])
    return line.encode()[:_MAX_HEADER_BYTES].decode(errors="ignore").strip() or "-"


def as_text(value: object) -> str:
    if isinstance(value, bytes):
        return value.decode(errors="surrogateescape")
    return "" if value is None else str(value)
