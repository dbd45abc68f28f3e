"""The source and the outbox publisher for Kafka. They need confluent-kafka."""

import logging
import re
import threading
import time
from collections.abc import Generator, Iterable, Mapping
from concurrent.futures import Future
from contextlib import closing, suppress
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from typing import Any, Self
from urllib.parse import quote

import confluent_kafka
from confluent_kafka import KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource  # type: ignore[attr-defined]

from ._consumer_loop import Delivery, Lane, Loop, Throttle
from ._consumer_message import (
    CODE_HEADER,
    CONSUMER_HEADER,
    REASON_HEADER,
    TIMESTAMP_HEADER,
    BrokerMessage,
    as_text,
    dead_letter,
)
from ._consumer_replay import Letter, parse_time
from ._errors import AuthError, InvalidArgumentError, invalid
from ._outbox_event import OutboxEvent
from ._sql_tables import misconfigured

__all__ = ["KafkaPublisher", "KafkaSource"]

_log = logging.getLogger("kvonce")

_ORIGIN = ("kvonce-topic", "kvonce-partition", "kvonce-offset", TIMESTAMP_HEADER)
# A dead letter that is too large gets fewer of these, from the end.
_LABELS = (CONSUMER_HEADER, *_ORIGIN, REASON_HEADER, CODE_HEADER)
_LABEL_COUNTS = (7, 5, 1, 0)

_REQUEST_SECONDS = 10
_COMMIT_SECONDS = 1.0
_RENEW_SECONDS = 600.0
_MAX_BUFFERED = 10_000  # records of all partitions
_MAX_BUFFERED_BYTES = 32 << 20
_UNREADABLE = "the name of a header is not UTF-8, so the dead letter lacks the record's headers"
_DELETED = (KafkaError.UNKNOWN_TOPIC_OR_PART, KafkaError._UNKNOWN_TOPIC, KafkaError._UNKNOWN_PARTITION)
_DENIED = (KafkaError.TOPIC_AUTHORIZATION_FAILED, KafkaError.GROUP_AUTHORIZATION_FAILED)

_CONSUMER_DEFAULTS = {
    "auto.offset.reset": "earliest",
    "isolation.level": "read_committed",
    "topic.metadata.refresh.interval.ms": 30_000,  # finds new partitions
    # Pausing a partition discards what was prefetched, and resuming it waits for the current fetch.
    "queued.max.messages.kbytes": 8192,
    "fetch.queue.backoff.ms": 50,
    "fetch.wait.max.ms": 100,
}
_CONSUMER_FORCED = {"enable.auto.commit": False, "enable.auto.offset.store": False, "allow.auto.create.topics": False}
_PRODUCER_DEFAULTS = {
    "partitioner": "murmur2_random",  # as in Go and Java
    "linger.ms": 1,
    "allow.auto.create.topics": False,
    "delivery.timeout.ms": 15_000,  # below the relay's publish_timeout
    "message.max.bytes": 1_000_000_000,  # The topic has the limit that matters.
    "topic.metadata.propagation.max.ms": 2000,
}
_PRODUCER_FORCED = {"acks": "all", "enable.idempotence": True, "delivery.report.only.error": False}
_CONSUMER_ONLY = re.compile(
    r"(group|session|heartbeat|fetch|queued|isolation|coordinator|partition\.assignment|max\.(poll|partition)|auto)\."
    r"|enable\.(auto|partition)|check\.crcs|on_commit"
)
_PRODUCER_ONLY = re.compile(r"(compression|linger|batch|delivery|queue\.buffering)\.|acks|partitioner")
_ALIASES = {
    "compression.type": "compression.codec",
    "request.required.acks": "acks",
    "message.timeout.ms": "delivery.timeout.ms",
    "queue.buffering.max.ms": "linger.ms",
}

_Headers = list[tuple[str, Any]]


class KafkaSource:
    """Topics for `Consumer.run` and `Consumer.replay`.

    Args:
        config: The settings of confluent-kafka, with `group.id`. Commits are always manual.
        dead_letter_topic: An existing topic that is not compacted.
    """

    def __init__(self, config: Mapping[str, Any], topics: str | Iterable[str], *, dead_letter_topic: str) -> None:
        self._topics = [topics] if isinstance(topics, str) else list(topics)
        self._dead_letter_topic = dead_letter_topic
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
        with closing(
            _Producer({"compression.codec": "gzip"} | settings)
        ) as producer:  # The original may be compressed.
            member = _Member(loop, partial(self._copy, producer))
            with closing(self._consumer({"on_commit": member.on_commit, "enable.partition.eof": False})) as consumer:
                while not loop.closing.is_set():
                    try:
                        self._check_topics(consumer)
                    except KafkaException as error:
                        loop.warnings.warn("consumer %r: waiting for Kafka: %s", loop.name, error)
                        loop.closing.wait(1)
                    else:
                        member.run(consumer, self._topics)

    def _consumer(self, forced: dict[str, Any]) -> Any:
        own = {name: value for name, value in self._config.items() if not _PRODUCER_ONLY.match(name)}
        config = {"error_cb": partial(_log_error, Throttle())} | _CONSUMER_DEFAULTS | own | _CONSUMER_FORCED | forced
        return _create(confluent_kafka.Consumer, {name: value for name, value in config.items() if value is not None})

    def _check_topics(self, consumer: Any) -> None:
        for topic in (*self._topics, self._dead_letter_topic):
            _partitions(consumer, topic)
        settings = {k: v for k, v in self._config.items() if not (_CONSUMER_ONLY.match(k) or _PRODUCER_ONLY.match(k))}
        admin, resource = AdminClient(settings), ConfigResource(ConfigResource.Type.TOPIC, self._dead_letter_topic)
        try:
            admin.poll(0)  # runs any oauth_cb
            [response] = admin.describe_configs([resource], request_timeout=_REQUEST_SECONDS).values()
            policy = response.result()["cleanup.policy"].value
        except (KafkaException, KeyError) as error:
            _log.warning("cannot check that the topic %r is not compacted: %s", self._dead_letter_topic, error)
            return
        if "compact" in policy:
            raise misconfigured(f"the topic {self._dead_letter_topic!r} is compacted, which would delete dead letters")

    def _copy(self, producer: "_Producer", record: Any, labels: Mapping[str, str]) -> None:
        time_text = (_timestamp(record) or datetime.now(UTC)).isoformat(timespec="milliseconds").replace("+00:00", "Z")
        origin = record.topic(), str(record.partition()), str(record.offset()), time_text
        values = {**labels, **dict(zip(_ORIGIN, origin, strict=True))}
        for count in _LABEL_COUNTS:
            headers = _own_headers(record) + [(name, values[name]) for name in _LABELS[:count] if name in values]
            try:
                producer.send(self._dead_letter_topic, record.key(), record.value(), headers)
                return
            except KafkaException as error:
                if count == 0 or error.args[0].code() != KafkaError.MSG_SIZE_TOO_LARGE:
                    raise

    def _letters(self, consumer: str) -> Generator[Letter, None, None]:
        group = f"{self._config['group.id']}.replay.{quote(consumer, safe='$&+=:@')}"
        forced = {"group.id": group, "group.instance.id": None, "on_commit": None}
        with closing(
            self._consumer(forced | {"auto.offset.reset": "earliest", "enable.partition.eof": True})
        ) as reader:
            partitions = [
                TopicPartition(self._dead_letter_topic, n) for n in _partitions(reader, self._dead_letter_topic)
            ]
            ends = [reader.get_watermark_offsets(each, timeout=_REQUEST_SECONDS)[1] for each in partitions]
            for partition, end in zip(partitions, ends, strict=True):
                progress = _Progress()
                try:
                    for record in _read(reader, partition, end):
                        yield self._letter(record, partial(progress.settle, record.offset()))
                finally:
                    if progress.offset is not None:
                        done = TopicPartition(partition.topic, partition.partition, progress.offset)
                        reader.commit(offsets=[done], asynchronous=False)

    def _letter(self, record: Any, settle: Any) -> Letter:
        labels = {name: as_text(value) for name, value in _headers(record) or () if name in _LABELS}
        copy, only_topic = _to_message(record, _own_headers(record)), self._topics[0]
        topic, partition, offset, time_text = (labels.get(name, "") for name in _ORIGIN)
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
        self._producer = _Producer(config)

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


class _Partition(Lane):
    def __init__(self, start: int) -> None:
        super().__init__()
        self.next_offset = start  # of the first record that is not acknowledged
        self.committed: int | None = None
        self.paused = False

    def acknowledge(self, offset: int) -> None:
        self.next_offset = offset + 1


class _Member:
    """Polls, so that the group keeps this member however long a message takes."""

    def __init__(self, loop: Loop, copy: Any) -> None:
        self._loop = loop
        self._copy = copy
        self._partitions: dict[tuple[str, int], _Partition] = {}

    def run(self, consumer: Any, topics: list[str]) -> None:
        consumer.subscribe(topics, on_revoke=self._on_revoke, on_lost=self._on_lost)
        commit_at = resume_at = 0.0
        renew_at = time.monotonic() + _RENEW_SECONDS
        try:
            while not self._loop.closing.is_set():
                if record := _checked(consumer.poll(0.02), self._loop.warnings):
                    self._add(consumer, record[0])
                if (now := time.monotonic()) >= resume_at:
                    resume_at = now + 0.02
                    self._resume(consumer)
                if now >= commit_at:
                    commit_at = now + _COMMIT_SECONDS
                    self._commit(consumer, self._partitions, asynchronous=True)
                if now >= renew_at:
                    renew_at = now + _RENEW_SECONDS
                    _renew_commits(consumer)
        except InvalidArgumentError:  # A commit could apply to a new topic of the same name.
            self._on_lost(consumer, [TopicPartition(*name) for name in self._partitions])
            raise
        finally:
            self._on_revoke(consumer, [TopicPartition(*name) for name in self._partitions])

    def on_commit(self, error: Any, offsets: list[Any]) -> None:
        if error and error.code() != KafkaError.REBALANCE_IN_PROGRESS:
            self._loop.warnings.warn("consumer %r: cannot commit offsets: %s", self._loop.name, error)
        for each in offsets:
            if not (error or each.error) and (partition := self._partitions.get((each.topic, each.partition))):
                partition.committed = each.offset

    def _add(self, consumer: Any, record: Any) -> None:
        name = record.topic(), record.partition()
        partition = self._partitions.get(name) or self._partitions.setdefault(name, _Partition(record.offset()))
        acknowledge, headers = partial(partition.acknowledge, record.offset()), _headers(record)
        delivery = Delivery(_to_message(record, headers), acknowledge, partial(self._copy, record))
        if headers is None:
            where = f"{record.topic()}/{record.partition()}/{record.offset()}"
            _log.error("consumer %r: dead-lettering the record %s: %s", self._loop.name, where, _UNREADABLE)
            delivery.rejection = dead_letter(self._loop.name, invalid(_UNREADABLE), where)
        self._loop.add(partition, delivery)
        if not partition.paused and self._load(partition) >= 1:
            partition.paused = True
            consumer.pause([TopicPartition(*name)])

    def _load(self, partition: _Partition) -> float:
        """Return how much of its share of the buffer the partition uses."""
        used = max(len(partition.deliveries) / _MAX_BUFFERED, partition.size / _MAX_BUFFERED_BYTES)
        return used * min(max(len(self._partitions), 4), 100)

    def _resume(self, consumer: Any) -> None:
        for name, partition in self._partitions.items():
            if partition.paused and self._load(partition) <= 0.5:
                partition.paused = False
                consumer.resume([TopicPartition(*name)])

    def _commit(self, consumer: Any, partitions: Mapping[tuple[str, int], _Partition], *, asynchronous: bool) -> None:
        offsets = [
            TopicPartition(*name, each.next_offset)
            for name, each in partitions.items()
            if each.next_offset != each.committed
        ]
        with suppress(KafkaException):  # on_commit logs it, and the inbox recognizes what is read again.
            if offsets:
                consumer.commit(offsets=offsets, asynchronous=asynchronous)

    def _on_revoke(self, consumer: Any, revoked: list[Any]) -> None:
        self._commit(consumer, self._on_lost(consumer, revoked), asynchronous=False)

    def _on_lost(self, consumer: Any, lost: list[Any]) -> dict[tuple[str, int], _Partition]:
        """Do not wait for handlers, because the inbox makes the next owner wait."""
        names = [(each.topic, each.partition) for each in lost]
        partitions = {name: self._partitions.pop(name) for name in names if name in self._partitions}
        for name, partition in partitions.items():
            partition.lost = True
            if partition.paused:  # It would still be paused if it were assigned again.
                with suppress(KafkaException):
                    consumer.resume([TopicPartition(*name)])
        return partitions


class _Progress:
    """The offset of the first dead letter that a replay has left, or else of the next one."""

    def __init__(self) -> None:
        self.offset: int | None = None
        self._has_left = False

    def settle(self, offset: int, removed: bool) -> None:
        if not self._has_left:
            self.offset, self._has_left = offset + removed, not removed


class _Producer:
    """Sends one record for each calling thread, and waits for its confirmation."""

    def __init__(self, config: Mapping[str, Any]) -> None:
        own = {_ALIASES.get(name, name): value for name, value in config.items()}
        if own.get("transactional.id"):
            raise invalid("remove transactional.id, because records are published outside Kafka's transactions")
        self._config: dict[str, Any] = {"error_cb": partial(_log_error, Throttle())}
        self._config |= _PRODUCER_DEFAULTS | own | _PRODUCER_FORCED
        self._lock = threading.Lock()
        self._closed = False
        self._current = self._start()

    def send(self, topic: str, key: bytes | None, value: bytes | None, headers: _Headers) -> None:
        if self._closed:
            raise invalid("the publisher is closed")
        producer, report = self._current, Future[Any]()
        try:
            producer.produce(topic, value, key, headers=headers, on_delivery=lambda error, _: report.set_result(error))
            if error := report.result(int(self._config["delivery.timeout.ms"]) / 1000 + 60):
                raise KafkaException(error)
        except KafkaException as error:
            with self._lock:  # After a fatal error, an idempotent producer rejects every record.
                if error.args[0].code() == KafkaError._FATAL and self._current is producer:
                    self._current = self._start()
            raise

    def close(self) -> None:
        self._closed = True

    def _start(self) -> Any:
        producer = self._current = _create(confluent_kafka.Producer, self._config)
        threading.Thread(target=self._report, args=[producer], name="kvonce-kafka-producer", daemon=True).start()
        return producer

    def _report(self, producer: Any) -> None:
        while not self._closed and self._current is producer:
            with suppress(Exception):  # It raises a fatal error, and the errors of the caller's callbacks.
                producer.poll(0.1)
        with suppress(Exception):
            producer.purge()
            producer.poll(0)


def _renew_commits(consumer: Any) -> None:
    """Under KIP-848, an idle partition's offset would expire, and the group would read it from the start."""
    with suppress(KafkaException):
        commits = consumer.committed(consumer.assignment(), timeout=_REQUEST_SECONDS / 2)
        if valid := [each for each in commits if each.offset >= 0]:
            consumer.commit(offsets=valid, asynchronous=True)


def _create(kind: Any, config: dict[str, Any]) -> Any:
    if not (config.get("bootstrap.servers") or config.get("metadata.broker.list")):
        raise invalid("config must have bootstrap.servers")
    try:
        return kind(config)
    except KafkaException as error:
        raise misconfigured(f"Kafka's client rejects the configuration: {error}") from error


def _check_topic(topic: object) -> None:
    if not isinstance(topic, str) or not re.fullmatch(r"[A-Za-z0-9._-]{1,249}", topic) or topic in (".", ".."):
        raise invalid(f'the Kafka topic {topic!r} must have 1 to 249 letters, digits or "._-"')


def _partitions(consumer: Any, topic: str) -> list[int]:
    consumer.poll(0)  # reports why a connection fails
    metadata = consumer.list_topics(topic, timeout=_REQUEST_SECONDS / 2).topics[topic]
    if metadata.error and metadata.error.code() == KafkaError.UNKNOWN_TOPIC_OR_PART:
        raise misconfigured(f"the Kafka topic {topic!r} does not exist")
    if metadata.error:
        _raise_if_denied(metadata.error)
        raise KafkaException(metadata.error)
    return sorted(metadata.partitions)


def _read(reader: Any, partition: Any, end: int) -> Generator[Any, None, None]:
    """Yield the records from the committed offset to `end`."""
    reader.assign([partition])
    warnings = Throttle()
    while True:
        record = reader.poll(1)
        if record is not None and record.error() and record.error().code() == KafkaError._PARTITION_EOF:
            return
        for each in _checked(record, warnings):
            if each.offset() >= end:
                return
            yield each


def _checked(record: Any, warnings: Throttle) -> list[Any]:
    """Return the record that a poll has produced, if any. A record with an empty value is false."""
    if record is None:
        return []
    if not (error := record.error()):
        return [record]
    _raise_if_denied(error)
    if error.code() in _DELETED:  # If it were created again, this client would continue at its old offsets.
        raise misconfigured(f"a Kafka topic has been deleted: {error.str()}")
    if error.fatal() or error.code() == KafkaError._FATAL:
        raise KafkaException(error)
    _log_error(warnings, error)
    return []


def _raise_if_denied(error: Any) -> None:
    if error.code() in _DENIED:
        raise AuthError(f"Kafka denies access: {error.str()}", "NOT_ALLOWED", "not_applied")


def _log_error(warnings: Throttle, error: Any) -> None:
    warnings.warn(f"Kafka reports {error.name()}: %s", error.str())


def _headers(record: Any) -> _Headers | None:
    """Return None if a name is not UTF-8, because confluent-kafka can then read none of the headers."""
    try:
        return list(record.headers() or ())
    except (SystemError, UnicodeDecodeError):
        return None


def _own_headers(record: Any) -> _Headers:
    return [(name, value) for name, value in _headers(record) or () if name not in _LABELS]


def _timestamp(record: Any) -> datetime | None:
    with suppress(ValueError, OverflowError, OSError):  # A producer can send any number.
        if (milliseconds := record.timestamp()[1]) >= 0:
            return datetime.fromtimestamp(milliseconds / 1000, UTC)
    return None


def _to_message(record: Any, headers: _Headers | None) -> BrokerMessage:
    return BrokerMessage(
        record.value() or b"",
        {name: as_text(value) for name, value in headers or ()},
        record.topic(),
        record_key=record.key(),
        partition=record.partition(),
        offset=record.offset(),
        timestamp=_timestamp(record),
    )
