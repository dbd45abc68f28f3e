"""The calls of aiokafka that the FastStream subscriber needs besides its consumer."""

# aiokafka has no type information.
# mypy: disable-error-code="import-untyped", allow-subclassing-any

from collections.abc import Iterable, Mapping
from contextlib import suppress
from operator import attrgetter
from typing import Any

from aiokafka import AIOKafkaProducer
from aiokafka.admin.config_resource import ConfigResourceType
from aiokafka.errors import KafkaError, MessageSizeTooLargeError, for_code
from aiokafka.protocol import types
from aiokafka.protocol.admin import DescribeConfigsRequest
from aiokafka.protocol.api import Request, RequestStruct, Response
from aiokafka.protocol.types import Boolean, CompactArray, CompactString, Int16, Int32, Int64, Schema

from .kafka_record import Record, check_cleanup_policy, warn_of_missing_topic_ids, warn_of_unknown_policy

_PRODUCER_FORCED = {
    "acks": "all",
    "compression_type": "gzip",  # The original may have been compressed.
    "key_serializer": None,
    "value_serializer": attrgetter("value"),  # `send` itself rejects a tombstone that has no key.
    "transactional_id": None,
    "enable_idempotence": False,  # After a fatal error, an idempotent producer rejects every record.
    "max_request_size": 1_000_000_000,  # The topic has the limit that matters.
}

TopicId = tuple[int, int]
_NO_ID = (0, 0)


class Connection:
    """FastStream's own producer waits for only one replica, and cannot send binary headers."""

    def __init__(self, settings: dict[str, Any]) -> None:
        self.producer = AIOKafkaProducer(**settings | _PRODUCER_FORCED)
        self._node: int | None = None  # the latest one that responded
        self._has_topic_ids = True

    async def copy(self, topic: str, record: Record, labels: Mapping[str, str]) -> None:
        *larger, smallest = record.letter_headers(labels)
        for headers in larger:
            with suppress(MessageSizeTooLargeError):
                await self.producer.send_and_wait(topic, record, record.key, headers=headers)
                return
        await self.producer.send_and_wait(topic, record, record.key, headers=smallest)

    async def check_not_compacted(self, topic: str) -> None:
        try:
            response = await self._send(DescribeConfigsRequest([(ConfigResourceType.TOPIC, topic, ["cleanup.policy"])]))
            [(code, text, _, _, entries)] = response.resources
            if code:
                raise for_code(code)(text)
            policy = {name: value for name, value, *_ in entries}["cleanup.policy"]
        except (KafkaError, KeyError, NotImplementedError) as error:
            warn_of_unknown_policy(topic, error)
        else:
            check_cleanup_policy(topic, policy)

    async def topic_ids(self, topics: Iterable[str]) -> dict[str, TopicId]:
        """Return the IDs of those topics that exist."""
        if self._has_topic_ids:
            with suppress(NotImplementedError):  # The broker is older than the request.
                response = await self._send(_MetadataRequest(topics))
                ids = {name: topic_id for code, name, topic_id, *_ in response.topics if not code}
                if _NO_ID not in ids.values():
                    return ids
            self._has_topic_ids = False
            warn_of_missing_topic_ids()
        return {}

    async def _send(self, request: Any) -> Any:
        client, failure = self.producer.client, KafkaError("no broker is known")
        for node in sorted((each.nodeId for each in client.cluster.brokers()), key=lambda node: node != self._node):
            try:
                response = await client.send(node, request)
            except KafkaError as error:
                failure = error
            else:
                self._node = node
                return response
        raise failure


# Version 10 of Kafka's Metadata request is the first with topic IDs, and aiokafka does not have it.

# Each structure ends with tags. They are a field in aiokafka 0.14, and a part of Schema from 0.15.
_TAGS = getattr(types, "TaggedFields", None)


def _struct(**fields: Any) -> Any:
    return Schema(*fields.items(), ("tags", _TAGS)) if _TAGS else Schema(*fields.items(), tagged_fields=())


_TEXT, _NODES, _ID = CompactString("utf-8"), CompactArray(Int32), Schema(("high", Int64), ("low", Int64))
_BROKERS = CompactArray(_struct(id=Int32, host=_TEXT, port=Int32, rack=_TEXT))
_PARTITIONS = CompactArray(
    _struct(code=Int16, index=Int32, leader=Int32, epoch=Int32, replicas=_NODES, in_sync=_NODES, offline=_NODES)
)
_TOPICS = CompactArray(_struct(code=Int16, name=_TEXT, id=_ID, internal=Boolean, partitions=_PARTITIONS, acl=Int32))


class _MetadataResponse(Response):
    API_KEY, API_VERSION = 3, 10
    SCHEMA = _struct(throttle_ms=Int32, brokers=_BROKERS, cluster=_TEXT, controller=Int32, topics=_TOPICS, acl=Int32)


class _MetadataStruct(RequestStruct):
    API_KEY, API_VERSION, FLEXIBLE_VERSION, RESPONSE_TYPE = 3, 10, True, _MetadataResponse
    SCHEMA = _struct(topics=CompactArray(_struct(id=_ID, name=_TEXT)), create=Boolean, acl=Boolean, topic_acl=Boolean)


class _MetadataRequest(Request[_MetadataStruct]):
    API_KEY = 3

    def __init__(self, topics: Iterable[str]) -> None:
        self._topics = list(topics)

    def build(self, struct: Any) -> Any:
        tags: list[dict[int, bytes]] = [{}] if _TAGS else []
        return struct([(_NO_ID, topic, *tags) for topic in self._topics], False, False, False, *tags)
