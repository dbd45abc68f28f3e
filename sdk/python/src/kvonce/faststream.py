"""Connects a consumer to FastStream's KafkaBroker. It needs faststream[kafka], with aiokafka 0.14 or later."""

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

from aiokafka import TopicPartition  # type: ignore[import-untyped]
from aiokafka.errors import IllegalStateError  # type: ignore[import-untyped]
from faststream import AckPolicy
from faststream.kafka import KafkaBroker, KafkaMessage

from ._brokers.aiokafka_client import Connection, TopicId
from ._brokers.kafka_record import Record
from ._consumer.base import Consumer
from ._consumer_message import Decision, describe_error
from ._errors import invalid
from ._sql.private import private_member

__all__ = ["subscribe"]

_log = logging.getLogger("kvonce")

_ERROR_DELAY = 5.0
_UNREADABLE_DELAY = 0.1  # The other partitions wait too.
_UNREADABLE = (
    "consumer %r: a header's name is not UTF-8, so a partition of %s is blocked; "
    "run a KafkaSource in this group to dead-letter the record: %s"
)
_DEFAULTS: dict[str, Any] = {"auto_offset_reset": "earliest", "isolation_level": "read_committed"}


def subscribe(
    broker: KafkaBroker,
    consumer: Consumer,
    *topics: str,
    group_id: str,
    dead_letter_topic: str,
    skip_tombstones: bool = False,
    **options: Any,
) -> None:
    """Add a subscriber that runs `consumer` for each record. `options` are those of `broker.subscriber`.

    A blocking handler runs in a thread. While a record waits for a retry, only its partition is
    paused. An idle partition that ends with a transaction's marker shows a lag of 1. Compressed
    topics may need `aiokafka[snappy,lz4,zstd]`.
    """
    if not isinstance(broker, KafkaBroker):
        raise invalid("broker must be a faststream.kafka.KafkaBroker")
    if not group_id or not dead_letter_topic or dead_letter_topic in topics:
        raise invalid("pass a group_id, and a dead_letter_topic that is not one of the topics")
    for name in options.keys() & {"batch", "max_workers", "ack_policy", "key_deserializer", "value_deserializer"}:
        raise invalid(f"remove {name}, because the subscriber must see and commit each record itself")
    subscriber = _Subscriber(consumer, topics, dead_letter_topic, skip_tombstones, broker._connection_kwargs)

    async def handle(message: KafkaMessage) -> None:
        await subscriber.handle(message)

    # With AckPolicy.MANUAL, a middleware's exception would skip a record, and the next commit would lose it.
    settings = _DEFAULTS | options | {"ack_policy": AckPolicy.NACK_ON_ERROR}
    subscription = broker.subscriber(*topics, group_id=group_id, parser=_parse, decoder=_decode, **settings)
    subscription(handle)
    _share_lifetime(subscription, subscriber)


def _share_lifetime(subscription: Any, subscriber: "_Subscriber") -> None:
    """Only an application has hooks for its start and stop, and `subscribe` knows only the broker."""
    private_member("FastStream", subscription, "get_msg")  # warns if nothing would call the override

    class Subscription(type(subscription)):  # type: ignore[misc]
        __slots__ = ()

        async def start(self) -> None:
            try:
                await subscriber.start()
                await super().start()
            except BaseException:
                await subscriber.stop()
                raise

        async def stop(self) -> None:
            try:
                await super().stop()
            finally:
                await subscriber.stop()

        async def get_msg(self, consumer: Any) -> Any:
            try:
                return await super().get_msg(consumer)
            except UnicodeDecodeError as error:  # FastStream would repeat the call at once, without naming the cause.
                await subscriber.report_unreadable(error)
                return None

    subscription.__class__ = Subscription


async def _parse(record: Any, parse: Any) -> Any:
    """FastStream skips a record if one of its headers is null or not UTF-8."""
    headers = [(name, (value or b"").decode(errors="replace").encode()) for name, value in record.headers]
    message = await parse(replace(record, headers=headers))
    message.raw_message, message.reply_to = record, ""
    return message


async def _decode(message: Any) -> Any:
    """Leave invalid JSON to the key function."""
    return message.body


class _Subscriber:
    def __init__(
        self,
        consumer: Consumer,
        topics: Sequence[str],
        dead_letter_topic: str,
        skip_tombstones: bool,
        settings: dict[str, Any],
    ) -> None:
        self._consumer = consumer
        self._topics = topics
        self._dead_letter_topic = dead_letter_topic
        self._skip_tombstones = skip_tombstones
        self._settings = settings
        self._connection: Connection | None = None  # FastStream's test broker never starts a subscriber.
        self._topic_ids: dict[str, TopicId] = {}

    async def start(self) -> None:
        self._connection = connection = Connection(self._settings)
        await connection.producer.start()
        await connection.check_not_compacted(self._dead_letter_topic)
        self._topic_ids = await connection.topic_ids(self._topics)

    async def stop(self) -> None:
        if self._connection:
            await self._connection.producer.stop()

    async def handle(self, message: Any) -> None:
        """FastStream commits the record when this returns, unless it was rewound."""
        raw = message.raw_message
        if raw.topic == self._dead_letter_topic:  # A pattern matches it, and each copy would cause another one.
            return
        record = Record(raw.topic, raw.partition, raw.offset, raw.timestamp, raw.key, raw.value, list(raw.headers))
        try:
            if await self._rewind_recreated_topics(message):  # The record must not overtake the earlier ones.
                return
            if self._skip_tombstones and record.value is None:
                return
            decision = await self._consumer.attempt_async(record.to_message())
            if decision.needs_dead_letter:
                if not self._connection:
                    raise invalid("a dead letter needs a real Kafka; start the broker")
                await self._connection.copy(self._dead_letter_topic, record, decision.headers)
            await self._rewind_recreated_topics(message)
        except Exception as error:
            text = "consumer %r: partition %d of %r is blocked: %s"
            _log.error(text, self._consumer.name, record.partition, record.topic, describe_error(error))
            decision = Decision("waiting", error, _ERROR_DELAY)
        if decision.retry:
            await _retry_later(message, decision.delay)

    async def report_unreadable(self, error: UnicodeDecodeError) -> None:
        self._consumer._warnings.warn(_UNREADABLE, self._consumer.name, self._topics, error)
        await asyncio.sleep(_UNREADABLE_DELAY)

    async def _rewind_recreated_topics(self, message: Any) -> bool:
        """aiokafka continues at its old offsets in a new topic of the same name, and a commit would make that final."""
        if not self._connection:
            return False
        reader = message.consumer
        ids = await self._connection.topic_ids({each.topic for each in reader.assignment()})
        recreated = [topic for topic, new in ids.items() if self._topic_ids.get(topic, new) != new]
        for topic in recreated:
            text = "consumer %r: the topic %r has been deleted and created again; rewinding to read all of it"
            _log.warning(text, self._consumer.name, topic)
            await message.nack()
            for partition in (each for each in reader.assignment() if each.topic == topic):
                # Kafka deletes a topic's commits with it, so any commit belongs to the new topic.
                reader.seek(partition, await reader.committed(partition) or 0)
        self._topic_ids |= ids
        return bool(recreated)


async def _retry_later(message: Any, delay: float) -> None:
    """Pause only this partition. The subscriber keeps polling, so it stays in its group."""
    partition = TopicPartition(message.raw_message.topic, message.raw_message.partition)

    def resume() -> None:
        with suppress(IllegalStateError, AssertionError):  # A rebalance or a stop has removed the partition.
            message.consumer.resume(partition)

    await message.nack()
    message.consumer.pause(partition)
    asyncio.get_running_loop().call_later(delay, resume)
