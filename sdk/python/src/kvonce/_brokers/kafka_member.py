"""A member of a Kafka consumer group."""

import logging
import time
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Any

from confluent_kafka import KafkaError, KafkaException, TopicPartition

from .._consumer.loop import Delivery, Lane, Loop
from .._consumer_message import dead_letter
from .._errors import invalid
from .._sql.tables import misconfigured
from .kafka_client import REQUEST_SECONDS, Admin, checked, has_coordinator_moved, headers_of, to_record

_log = logging.getLogger("kvonce")
_COMMIT_SECONDS = 1.0
# confluent-kafka leaks memory in each lookup of topic IDs, so steady traffic relies on those of the commits.
_CHECK_SECONDS = _COMMIT_SECONDS + 0.1
_RENEW_SECONDS = 600.0
_MAX_BUFFERED = 10_000  # records of all partitions
_MAX_BUFFERED_BYTES = 32 << 20
_NOT_UNDONE = "the group may skip the first records of a recreated topic; reset its offsets to the earliest"
_UNREADABLE = "the name of a header is not UTF-8, so the dead letter lacks the record's headers"


class _Partition(Lane):
    def __init__(self, start: int) -> None:
        super().__init__()
        self.next_offset = start  # of the first record that is not acknowledged
        self.committed: int | None = None
        self.paused = False

    def acknowledge(self, offset: int) -> None:
        self.next_offset = offset + 1


class Member:
    """Polls, so that the group keeps this member however long a message takes."""

    def __init__(self, loop: Loop, admin: Admin, topics: list[str], copy: Any, skip_tombstones: bool) -> None:
        self._loop = loop
        self._admin = admin
        self._topics = topics
        self._topic_ids: dict[str, str] = {}
        self._recreated: set[str] = set()
        self._has_unchecked_commit = False
        self._is_leaving = False
        self._check_at = 0.0
        self._copy = copy
        self._skip_tombstones = skip_tombstones
        self._partitions: dict[tuple[str, int], _Partition] = {}

    def run(self, consumer: Any, topic_ids: dict[str, str]) -> None:
        self._topic_ids = topic_ids
        self._subscribe(consumer)
        commit_at = resume_at = 0.0
        renew_at = time.monotonic() + _RENEW_SECONDS
        try:
            while not self._loop.closing.is_set():
                if self._recreated:
                    raise misconfigured("a Kafka topic has been deleted and created again; restart to read all of it")
                if (record := self._poll(consumer)) and self._may_apply(record[0]):
                    self._add(consumer, record[0])
                if (now := time.monotonic()) >= resume_at:
                    resume_at = now + 0.02
                    self._resume(consumer)
                if now >= commit_at:
                    self._pass_skipped_offsets(consumer)
                    self._commit(consumer, self._partitions, asynchronous=True)
                    commit_at = time.monotonic() + _COMMIT_SECONDS
                if now >= renew_at:
                    renew_at = now + _RENEW_SECONDS
                    _renew_commits(consumer)
        finally:
            self._on_revoke(consumer, [TopicPartition(*name) for name in self._partitions])

    def on_commit(self, error: Any, offsets: list[Any]) -> None:
        if error and error.code() != KafkaError.REBALANCE_IN_PROGRESS:
            self._loop.warnings.warn("consumer %r: cannot commit offsets: %s", self._loop.name, error)
        for each in offsets:
            self._has_unchecked_commit = True
            if not (error or each.error) and (partition := self._partitions.get((each.topic, each.partition))):
                partition.committed = each.offset

    def _subscribe(self, consumer: Any) -> None:
        consumer.subscribe(self._topics, on_revoke=self._on_revoke, on_lost=self._on_lost)

    def _poll(self, consumer: Any) -> list[Any]:
        if has_coordinator_moved(event := consumer.poll(0.02)):
            consumer.unsubscribe()
            self._is_leaving = True
        if self._is_leaving and not consumer.assignment():  # Subscribing sooner could cancel the leave.
            self._is_leaving = False
            self._subscribe(consumer)
        return checked(event, self._loop.warnings)

    def _check_topics(self) -> None:
        """librdkafka continues at its old offsets in a new topic of the same name, and skips its first records."""
        try:
            if self._topic_ids and not self._recreated:
                ids = self._admin.topic_ids(self._topics)
                self._recreated = {topic for topic, first in self._topic_ids.items() if ids[topic] != first}
            self._has_unchecked_commit = False
        finally:
            self._check_at = time.monotonic() + _CHECK_SECONDS

    def _may_apply(self, record: Any) -> bool:
        """One hung broker must not stop all partitions, so a failed check prevents only commits."""
        if time.monotonic() >= self._check_at or record.topic() in self._admin.missing_topics:
            with suppress(KafkaException):
                self._check_topics()
        return not self._recreated

    def _add(self, consumer: Any, record: Any) -> None:
        name = record.topic(), record.partition()
        partition = self._partitions.get(name) or self._partitions.setdefault(name, _Partition(record.offset()))
        if self._skip_tombstones and record.value() is None:
            return
        acknowledge, headers = partial(partition.acknowledge, record.offset()), headers_of(record)
        converted = to_record(record, headers)
        delivery = Delivery(converted.to_message(), acknowledge, partial(self._copy, converted))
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

    def _pass_skipped_offsets(self, consumer: Any) -> None:
        """Nothing acknowledges a transaction's marker or a skipped record, which would count as lag."""
        finished = [TopicPartition(*name) for name, each in self._partitions.items() if not each.deliveries]
        for position in consumer.position(finished):
            if position.offset >= 0:
                self._partitions[position.topic, position.partition].next_offset = position.offset

    def _commit(self, consumer: Any, partitions: Mapping[tuple[str, int], _Partition], *, asynchronous: bool) -> None:
        offsets = [
            TopicPartition(*name, each.next_offset)
            for name, each in partitions.items()
            if each.next_offset != each.committed
        ]
        try:
            if offsets or self._has_unchecked_commit:
                self._check_topics()
            if offsets and not self._recreated:
                consumer.commit(offsets=offsets, asynchronous=asynchronous)
                if not asynchronous:
                    self._check_topics()
            # A commit has no topic ID, so one that stalled after its check may have reached the new topic.
            if starts := [TopicPartition(topic, n, 0) for topic, n in partitions if topic in self._recreated]:
                consumer.commit(offsets=starts, asynchronous=asynchronous)
        except KafkaException as error:  # The inbox recognizes what is read again.
            self.on_commit(error.args[0], [])
            if self._recreated:
                _log.warning("consumer %r: %s", self._loop.name, _NOT_UNDONE)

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


def _renew_commits(consumer: Any) -> None:
    """Under KIP-848, an idle partition's offset would expire, and the group would read it from the start."""
    with suppress(KafkaException):
        commits = consumer.committed(consumer.assignment(), timeout=REQUEST_SECONDS / 2)
        if valid := [each for each in commits if each.offset >= 0]:
            consumer.commit(offsets=valid, asynchronous=True)
