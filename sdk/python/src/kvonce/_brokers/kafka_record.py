"""Kafka's records and their dead letters, whichever client library reads them."""

import logging
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from .._consumer_message import CODE_HEADER, CONSUMER_HEADER, REASON_HEADER, TIMESTAMP_HEADER, BrokerMessage, as_text
from .._sql.tables import misconfigured

_log = logging.getLogger("kvonce")

ORIGIN = ("kvonce-topic", "kvonce-partition", "kvonce-offset", TIMESTAMP_HEADER)
# A dead letter that is too large gets fewer of these, from the end.
LABELS = (CONSUMER_HEADER, *ORIGIN, REASON_HEADER, CODE_HEADER)
_LABEL_COUNTS = (7, 5, 1, 0)

Headers = list[tuple[str, Any]]


@dataclass(frozen=True)
class Record:
    topic: str
    partition: int
    offset: int
    timestamp_ms: int | None
    key: bytes | None
    value: bytes | None  # None in a tombstone
    headers: Headers

    def to_message(self) -> BrokerMessage:
        return BrokerMessage(
            self.value or b"",
            {name: as_text(value) for name, value in self.headers},
            self.topic,
            record_key=self.key,
            partition=self.partition,
            offset=self.offset,
            timestamp=self._timestamp(),
        )

    def letter_headers(self, labels: Mapping[str, str]) -> list[Headers]:
        """Return the headers to try for the dead letter, from the largest to the smallest."""
        time_text = (self._timestamp() or datetime.now(UTC)).isoformat(timespec="milliseconds").replace("+00:00", "Z")
        origin = self.topic, str(self.partition), str(self.offset), time_text
        values, own = {**labels, **dict(zip(ORIGIN, origin, strict=True))}, without_labels(self.headers)
        return [own + [(name, values[name].encode()) for name in LABELS[:n] if name in values] for n in _LABEL_COUNTS]

    def _timestamp(self) -> datetime | None:
        with suppress(ValueError, OverflowError, OSError):  # A producer can send any number.
            if self.timestamp_ms is not None and self.timestamp_ms >= 0:
                return datetime.fromtimestamp(self.timestamp_ms / 1000, UTC)
        return None


def without_labels(headers: Iterable[tuple[str, Any]]) -> Headers:
    return [(name, value) for name, value in headers if name not in LABELS]


def check_cleanup_policy(topic: str, policy: str) -> None:
    if "compact" in policy:
        raise misconfigured(f"the topic {topic!r} is compacted, which would delete dead letters")


def warn_of_unknown_policy(topic: str, error: Exception) -> None:
    _log.warning("cannot check that the topic %r is not compacted: %s", topic, error)


def warn_of_missing_topic_ids() -> None:
    _log.warning("this Kafka has no topic IDs; stop the consumer before you recreate a topic, or it will skip records")
