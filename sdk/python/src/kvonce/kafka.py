"""The source and the outbox publisher for Kafka. They need confluent-kafka."""

import logging
import re
import time
from collections.abc import Generator, Iterable, Mapping
from contextlib import closing, contextmanager
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from typing import Any, Self
from urllib.parse import quote

import confluent_kafka
from confluent_kafka import KafkaError, KafkaException, TopicPartition

from ._brokers.kafka_client import (
    REQUEST_SECONDS,
    Admin,
    Producer,
    checked,
    create,
    has_coordinator_moved,
    headers_of,
    log_error,
    partitions_of,
    raise_if_denied,
    to_record,
)
from ._brokers.kafka_member import Member
from ._brokers.kafka_record import LABELS, ORIGIN, Record, without_labels
from ._consumer.loop import Loop, Throttle
from ._consumer.replay import Letter, parse_time
from ._consumer_message import as_text
from ._errors import AuthError, invalid
from ._outbox_event import OutboxEvent

__all__ = ["KafkaPublisher", "KafkaSource"]

_log = logging.getLogger("kvonce")

_CONSUMER_DEFAULTS = {
    "auto.offset.reset": "earliest",
    "isolation.level": "read_committed",
    "topic.metadata.refresh.interval.ms": 30_000,  # finds new partitions
    "socket.timeout.ms": 30_000,  # as in Java; a fetch from a frozen leader would take a minute to fail
    # Pausing a partition discards what was prefetched, and resuming it waits for the current fetch.
    "queued.max.messages.kbytes": 8192,
    "fetch.queue.backoff.ms": 50,
    "fetch.wait.max.ms": 100,
}
_CONSUMER_FORCED = {"enable.auto.commit": False, "enable.auto.offset.store": False, "allow.auto.create.topics": False}
_CONSUMER_ONLY = re.compile(
    r"(group|session|heartbeat|fetch|queued|isolation|coordinator|partition\.assignment|max\.(poll|partition)|auto)\."
    r"|enable\.(auto|partition)|check\.crcs|on_commit"
)
_PRODUCER_ONLY = re.compile(r"(compression|linger|batch|delivery|queue\.buffering)\.|acks|partitioner")


class KafkaSource:
    """Topics for `Consumer.run` and `Consumer.replay`.

    Args:
        config: The settings of confluent-kafka, with `group.id`. Commits are always manual.
        dead_letter_topic: An existing topic that is not compacted.
        skip_tombstones: Commits past the records whose value is null, without calling the consumer.
    """

    def __init__(
        self,
        config: Mapping[str, Any],
        topics: str | Iterable[str],
        *,
        dead_letter_topic: str,
        skip_tombstones: bool = False,
    ) -> None:
        self._topics = [topics] if isinstance(topics, str) else list(topics)
        self._dead_letter_topic = dead_letter_topic
        self._skip_tombstones = skip_tombstones
        self._config = dict(config)
        if not self._config.get("group.id"):
            raise invalid("config must have a group.id")
        for topic in (*self._topics, dead_letter_topic):
            _check_topic(topic)
        if not self._topics or dead_letter_topic in self._topics:
            raise invalid("topics must not be empty, or contain the dead-letter topic")

    def _receive(self, loop: Loop) -> None:
        if self._config.get("auto.offset.reset") in ("latest", "largest", "end"):
            _log.warning("with auto.offset.reset=latest, a partition skips records whenever it has no valid offset")
        settings = {name: value for name, value in self._config.items() if not _CONSUMER_ONLY.match(name)}
        # A dead letter's original may have fit only because it was compressed.
        with closing(Producer({"compression.codec": "gzip"} | settings)) as producer:
            admin = Admin({name: value for name, value in settings.items() if not _PRODUCER_ONLY.match(name)})
            member = Member(loop, admin, self._topics, partial(self._copy, producer), self._skip_tombstones)
            with self._consumer({"on_commit": member.on_commit, "enable.partition.eof": False}) as consumer:
                while not loop.closing.is_set():
                    try:
                        for topic in (*self._topics, self._dead_letter_topic):
                            partitions_of(consumer, topic)
                        topic_ids = admin.topic_ids_if_supported(self._topics)
                    except KafkaException as error:
                        loop.warnings.warn("consumer %r: waiting for Kafka: %s", loop.name, error)
                        loop.closing.wait(1)
                    else:
                        admin.check_not_compacted(self._dead_letter_topic)
                        member.run(consumer, topic_ids)

    @contextmanager
    def _consumer(self, forced: dict[str, Any]) -> Generator[Any, None, None]:
        own = {name: value for name, value in self._config.items() if not _PRODUCER_ONLY.match(name)}
        config = {"error_cb": partial(log_error, Throttle())} | _CONSUMER_DEFAULTS | own | _CONSUMER_FORCED | forced
        config = {name: value for name, value in config.items() if value is not None}
        try:
            with closing(create(confluent_kafka.Consumer, config)) as consumer:
                yield consumer
        except AuthError as error:
            remedy = f"grant the Read permission on the group {config['group.id']!r} and on the topics that it reads"
            raise AuthError(f"{error.message.rstrip('.')}; {remedy}", "NOT_ALLOWED", "not_applied") from None

    def _copy(self, producer: Producer, record: Record, labels: Mapping[str, str]) -> None:
        choices = record.letter_headers(labels)
        for headers in choices:
            try:
                producer.send(self._dead_letter_topic, record.key, record.value, headers)
                return
            except KafkaException as error:
                if headers is choices[-1] or error.args[0].code() != KafkaError.MSG_SIZE_TOO_LARGE:
                    raise

    def _letters(self, consumer: str) -> Generator[Letter, None, None]:
        group = f"{self._config['group.id']}.replay.{quote(consumer, safe='$&+=:@')}"
        forced = {"group.id": group, "group.instance.id": None, "on_commit": None}
        with self._consumer(forced | {"auto.offset.reset": "earliest", "enable.partition.eof": True}) as reader:
            partitions = [
                TopicPartition(self._dead_letter_topic, n) for n in partitions_of(reader, self._dead_letter_topic)
            ]
            ends = [reader.get_watermark_offsets(each, timeout=REQUEST_SECONDS)[1] for each in partitions]
            for partition, end in zip(partitions, ends, strict=True):
                progress = _Progress()
                try:
                    for record in _read(reader, partition, end):
                        if self._skip_tombstones and record.value() is None:
                            progress.settle(record.offset(), True)
                        else:
                            yield self._letter(record, partial(progress.settle, record.offset()))
                finally:
                    if progress.offset is not None:
                        _commit(reader, TopicPartition(partition.topic, partition.partition, progress.offset))

    def _letter(self, record: Any, settle: Any) -> Letter:
        headers = headers_of(record) or []
        labels = {name: as_text(value) for name, value in headers if name in LABELS}
        copy, only_topic = to_record(record, without_labels(headers)).to_message(), self._topics[0]
        topic, partition, offset, time_text = (labels.get(name, "") for name in ORIGIN)
        if topic and partition.isdecimal() and offset.isdecimal() and (published := parse_time(time_text)):
            message = replace(copy, topic=topic, partition=int(partition), offset=int(offset), timestamp=published)
            variant = None
        else:
            message = replace(copy, topic=only_topic, partition=-1, offset=-1)
            variant = replace(copy, topic=self._topics[-1], timestamp=datetime.fromtimestamp(1, UTC))
        times = [each.timestamp.timestamp() for each in (message, copy) if each.timestamp]
        return Letter(message, variant, labels, times, bool(topic) and topic not in self._topics, settle)


class KafkaPublisher:
    """A publisher for `SqlOutbox.relay`, which waits until all in-sync replicas have an event.

    The record's key is the event's order key, or else its key. `config` has confluent-kafka's settings.
    """

    def __init__(self, config: Mapping[str, Any]) -> None:
        self._producer = Producer(config)

    def __call__(self, event: OutboxEvent) -> None:
        _check_topic(event.topic)
        self._producer.send(
            event.topic, (event.order_key or event.key).encode(), event.body, [*event.all_headers.items()]
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def close(self) -> None:
        """Call this after the relay has returned."""
        self._producer.close()


class _Progress:
    """The offset of the first dead letter that a replay has left, or else of the next one."""

    def __init__(self) -> None:
        self.offset: int | None = None
        self._has_left = False

    def settle(self, offset: int, removed: bool) -> None:
        if not self._has_left:
            self.offset, self._has_left = offset + removed, not removed


def _check_topic(topic: object) -> None:
    if not isinstance(topic, str) or not re.fullmatch(r"[A-Za-z0-9._-]{1,249}", topic) or topic in (".", ".."):
        raise invalid(f'the Kafka topic {topic!r} must have 1 to 249 letters, digits or "._-"')


def _commit(reader: Any, offset: Any) -> None:
    try:
        reader.commit(offsets=[offset], asynchronous=False)
    except KafkaException as error:
        raise_if_denied(error.args[0])  # The Describe permission is enough for all earlier requests.
        raise


def _read(reader: Any, partition: Any, end: int) -> Generator[Any, None, None]:
    """Yield the records from the committed offset to `end`."""
    reader.assign([partition])
    warnings = Throttle()
    while True:
        record = reader.poll(1)
        if record is not None and record.error() and record.error().code() == KafkaError._PARTITION_EOF:
            return
        if has_coordinator_moved(record):
            time.sleep(1)
            reader.assign([partition])
        for each in checked(record, warnings):
            if each.offset() >= end:
                return
            yield each
