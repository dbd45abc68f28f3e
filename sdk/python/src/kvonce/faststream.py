"""Connects a consumer to FastStream's KafkaBroker. It needs faststream[kafka]."""

import asyncio
import logging
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

from aiokafka import AIOKafkaProducer, TopicPartition  # type: ignore[import-untyped]
from aiokafka.errors import IllegalStateError, MessageSizeTooLargeError  # type: ignore[import-untyped]
from faststream import AckPolicy
from faststream.kafka import KafkaBroker, KafkaMessage

from ._consumer import Consumer
from ._consumer_message import TIMESTAMP_HEADER, BrokerMessage, Decision, as_text, describe_error
from ._errors import invalid

__all__ = ["subscribe"]

_log = logging.getLogger("kvonce")

_ERROR_DELAY = 5.0
_DEFAULTS: dict[str, Any] = {"auto_offset_reset": "earliest", "isolation_level": "read_committed"}
_PRODUCER_FORCED = {
    "acks": "all",
    "compression_type": "gzip",  # The original may have been compressed.
    "key_serializer": None,
    "value_serializer": None,
    "transactional_id": None,
    "max_request_size": 1_000_000_000,  # The topic has the limit that matters.
}


def subscribe(
    broker: KafkaBroker, consumer: Consumer, *topics: str, group_id: str, dead_letter_topic: str, **options: Any
) -> None:
    """Add a subscriber that runs `consumer` for each record. `options` are those of `broker.subscriber`."""
    if not isinstance(broker, KafkaBroker):
        raise invalid("broker must be a faststream.kafka.KafkaBroker")
    if not group_id or not dead_letter_topic or dead_letter_topic in topics:
        raise invalid("pass a group_id, and a dead_letter_topic that is not one of the topics")
    for name in options.keys() & {"batch", "max_workers", "ack_policy", "key_deserializer", "value_deserializer"}:
        raise invalid(f"remove {name}, because the subscriber must see and commit each record itself")
    subscriber = _Subscriber(consumer, dead_letter_topic, broker._connection_kwargs | _PRODUCER_FORCED)

    async def handle(message: KafkaMessage) -> None:
        await subscriber.handle(message)

    # With AckPolicy.MANUAL, a middleware's exception would skip a record, and the next commit would lose it.
    policy, settings = AckPolicy.NACK_ON_ERROR, _DEFAULTS | options
    broker.subscriber(*topics, group_id=group_id, ack_policy=policy, parser=_parse, decoder=_decode, **settings)(handle)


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
    def __init__(self, consumer: Consumer, dead_letter_topic: str, producer_settings: dict[str, Any]) -> None:
        self._consumer = consumer
        self._dead_letter_topic = dead_letter_topic
        self._producer_settings = producer_settings

    async def handle(self, message: Any) -> None:
        """FastStream commits the record when this returns, unless it was rewound."""
        record = message.raw_message
        try:
            decision = await self._consumer.attempt_async(_to_message(record))
            if decision.needs_dead_letter:
                await self._copy(record, decision)
        except Exception as error:
            text = "consumer %r: partition %d of %r is blocked: %s"
            _log.error(text, self._consumer.name, record.partition, record.topic, describe_error(error))
            decision = Decision("waiting", error, _ERROR_DELAY)
        if decision.retry:
            await _retry_later(message, decision.delay)

    async def _copy(self, record: Any, decision: Decision) -> None:
        """The broker's own producer waits for only one replica, and cannot send binary headers."""
        time_text = (_timestamp(record) or datetime.now(UTC)).isoformat(timespec="milliseconds").replace("+00:00", "Z")
        origin = {"kvonce-topic": record.topic, "kvonce-partition": record.partition, "kvonce-offset": record.offset}
        labels = {**decision.headers, **origin, TIMESTAMP_HEADER: time_text}
        own = [(name, value) for name, value in record.headers if name not in labels]
        labeled = own + [(name, str(value).encode()) for name, value in labels.items()]
        producer = AIOKafkaProducer(**self._producer_settings)
        try:
            await producer.start()
            try:
                await producer.send_and_wait(self._dead_letter_topic, record.value or b"", record.key, headers=labeled)
            except MessageSizeTooLargeError:
                await producer.send_and_wait(self._dead_letter_topic, record.value or b"", record.key, headers=own)
        finally:
            await producer.stop()


async def _retry_later(message: Any, delay: float) -> None:
    """Pause only this partition. The subscriber keeps polling, so it stays in its group."""
    partition = TopicPartition(message.raw_message.topic, message.raw_message.partition)

    def resume() -> None:
        with suppress(IllegalStateError, AssertionError):  # A rebalance or a stop has removed the partition.
            message.consumer.resume(partition)

    await message.nack()
    message.consumer.pause(partition)
    asyncio.get_running_loop().call_later(delay, resume)


def _timestamp(record: Any) -> datetime | None:
    with suppress(ValueError, OverflowError, OSError, TypeError):  # A producer can send any number, or none.
        if record.timestamp >= 0:
            return datetime.fromtimestamp(record.timestamp / 1000, UTC)
    return None


def _to_message(record: Any) -> BrokerMessage:
    return BrokerMessage(
        record.value or b"",
        {name: as_text(value) for name, value in record.headers},
        record.topic,
        record_key=record.key,
        partition=record.partition,
        offset=record.offset,
        timestamp=_timestamp(record),
    )
