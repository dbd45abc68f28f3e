"""The calls of confluent-kafka that the source and the publisher share."""

import threading
from collections.abc import Mapping
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any

import confluent_kafka
from confluent_kafka import KafkaError, KafkaException, TopicCollection
from confluent_kafka.admin import AdminClient, ConfigResource  # type: ignore[attr-defined]

from .._consumer.loop import Throttle
from .._errors import AuthError, invalid
from .._sql.tables import misconfigured
from .kafka_record import Headers, Record, check_cleanup_policy, warn_of_missing_topic_ids, warn_of_unknown_policy

REQUEST_SECONDS = 10
_DELETED = (KafkaError.UNKNOWN_TOPIC_OR_PART, KafkaError._UNKNOWN_TOPIC, KafkaError._UNKNOWN_PARTITION)
_DENIED = (KafkaError.TOPIC_AUTHORIZATION_FAILED, KafkaError.GROUP_AUTHORIZATION_FAILED)
_MOVED = (KafkaError.NOT_COORDINATOR, KafkaError.COORDINATOR_NOT_AVAILABLE)
_UNSUPPORTED = (KafkaError._UNSUPPORTED_FEATURE, KafkaError.UNSUPPORTED_VERSION)
_NO_TOPIC_ID = str(confluent_kafka.Uuid(0, 0))
_PRODUCER_DEFAULTS = {
    "partitioner": "murmur2_random",  # as in Go and Java
    "linger.ms": 1,
    "batch.size": 16_384,  # as in Java; a topic's size limit applies to whole batches
    "allow.auto.create.topics": False,
    "delivery.timeout.ms": 15_000,  # below the relay's publish_timeout
    "message.max.bytes": 1_000_000_000,  # The topic has the limit that matters.
    "topic.metadata.propagation.max.ms": 2000,
}
_PRODUCER_FORCED = {
    "acks": "all",
    "enable.idempotence": True,
    "delivery.report.only.error": False,
}
_ALIASES = {
    "compression.type": "compression.codec",
    "request.required.acks": "acks",
    "message.timeout.ms": "delivery.timeout.ms",
    "queue.buffering.max.ms": "linger.ms",
}


class Admin:
    def __init__(self, config: dict[str, Any]) -> None:
        self.missing_topics: set[str] = set()  # in the last lookup of IDs
        self._config = config
        self._admin = create(AdminClient, config)

    def check_not_compacted(self, topic: str) -> None:
        try:
            self._admin.poll(0)  # runs any oauth_cb
            resource = ConfigResource(ConfigResource.Type.TOPIC, topic)
            [response] = self._admin.describe_configs([resource], request_timeout=REQUEST_SECONDS).values()
            policy = response.result()["cleanup.policy"].value
        except (KafkaException, KeyError) as error:
            warn_of_unknown_policy(topic, error)
        else:
            check_cleanup_policy(topic, policy)

    def topic_ids_if_supported(self, topics: list[str]) -> dict[str, str]:
        try:
            if _NO_TOPIC_ID not in (ids := self.topic_ids(topics)).values():
                return ids
        except KafkaException as error:
            if error.args[0].code() not in _UNSUPPORTED:
                raise
        warn_of_missing_topic_ids()
        return {}

    def topic_ids(self, topics: list[str]) -> dict[str, str]:
        self._admin.poll(0)
        responses = self._admin.describe_topics(TopicCollection(topics), request_timeout=REQUEST_SECONDS / 2)
        self.missing_topics = {topic for topic, response in responses.items() if _is_missing(response.exception())}
        try:
            return {topic: str(response.result().topic_id) for topic, response in responses.items()}
        except KafkaException as error:
            if error.args[0].code() == KafkaError._TIMED_OUT:  # This client would keep asking the same hung broker.
                self._admin = create(AdminClient, self._config)
            raise


class Producer:
    """Sends one record for each calling thread, and waits for its confirmation."""

    def __init__(self, config: Mapping[str, Any]) -> None:
        own = {_ALIASES.get(name, name): value for name, value in config.items()}
        if own.get("transactional.id"):
            raise invalid("remove transactional.id, because records are published outside Kafka's transactions")
        self._config: dict[str, Any] = {"error_cb": partial(log_error, Throttle())}
        self._config |= _PRODUCER_DEFAULTS | own | _PRODUCER_FORCED
        self._lock = threading.Lock()
        self._closed = False
        self._current = self._start()

    def send(self, topic: str, key: bytes | None, value: bytes | None, headers: Headers) -> None:
        if self._closed:
            raise invalid("the publisher is closed")
        producer, report = self._current, Future[Any]()
        try:
            producer.produce(topic, value, key, headers=headers, on_delivery=lambda *result: report.set_result(result))
            _check_stored(*report.result(int(self._config["delivery.timeout.ms"]) / 1000 + 60))
        except KafkaException as error:
            with self._lock:  # After a fatal error, an idempotent producer rejects every record.
                if error.args[0].code() == KafkaError._FATAL and self._current is producer:
                    self._current = self._start()
            raise

    def close(self) -> None:
        self._closed = True

    def _start(self) -> Any:
        producer = self._current = create(confluent_kafka.Producer, self._config)
        threading.Thread(target=self._report, args=[producer], name="kvonce-kafka-producer", daemon=True).start()
        return producer

    def _report(self, producer: Any) -> None:
        while not self._closed and self._current is producer:
            # poll() raises the producer's fatal error, and any error of the caller's callbacks.
            with suppress(Exception):
                producer.poll(0.1)
        with suppress(Exception):
            producer.purge()
            producer.poll(0)


def _check_stored(error: Any, record: Any) -> None:
    """Raise unless the broker itself has confirmed the record.

    When a request succeeds, librdkafka also confirms the partition's earlier records, without offsets.
    They may be lost, because a broker accepts any sequence number from a producer that it does not
    know. This happens even with one request in flight, while the producer changes its epoch.
    """
    if error:
        raise KafkaException(error)
    if record.offset() is None:
        raise KafkaException(KafkaError(KafkaError._RETRY, "Kafka returned no offset, so the record may not be stored"))


def create(kind: Any, config: dict[str, Any]) -> Any:
    if not (config.get("bootstrap.servers") or config.get("metadata.broker.list")):
        raise invalid("config must have bootstrap.servers")
    try:
        return kind(config)
    except KafkaException as error:
        raise misconfigured(f"Kafka's client rejects the configuration: {error}") from error


def partitions_of(consumer: Any, topic: str) -> list[int]:
    # A poll reports why a connection fails. It can also return the only report of a denied group.
    if (event := consumer.poll(0)) is not None and event.error():
        raise_if_denied(event.error())
    metadata = consumer.list_topics(topic, timeout=REQUEST_SECONDS / 2).topics[topic]
    if metadata.error and metadata.error.code() == KafkaError.UNKNOWN_TOPIC_OR_PART:
        raise misconfigured(f"the Kafka topic {topic!r} does not exist")
    if metadata.error:
        raise_if_denied(metadata.error)
        raise KafkaException(metadata.error)
    return sorted(metadata.partitions)


def checked(record: Any, warnings: Throttle) -> list[Any]:
    """Return the record that a poll has produced, if any. A record with an empty value is false."""
    if record is None:
        return []
    if not (error := record.error()):
        return [record]
    raise_if_denied(error)
    if error.code() in _DELETED:  # If it were created again, this client would continue at its old offsets.
        raise misconfigured(f"a Kafka topic has been deleted: {error.str()}")
    if error.fatal() or error.code() == KafkaError._FATAL:
        raise KafkaException(error)
    log_error(warnings, error)
    return []


def has_coordinator_moved(event: Any) -> bool:
    """If its request for the committed offsets gets this error, librdkafka never starts the assigned partitions."""
    return event is not None and (error := event.error()) is not None and error.code() in _MOVED


def _is_missing(error: BaseException | None) -> bool:
    return isinstance(error, KafkaException) and error.args[0].code() in _DELETED


def raise_if_denied(error: Any) -> None:
    if error.code() in _DENIED:
        raise AuthError(f"Kafka denies access: {error.str()}", "NOT_ALLOWED", "not_applied")


def log_error(warnings: Throttle, error: Any) -> None:
    warnings.warn(f"Kafka reports {error.name()}: %s", error.str())


def headers_of(record: Any) -> Headers | None:
    """Return None if a name is not UTF-8, because confluent-kafka can then read none of the headers."""
    try:
        # For such a name, headers() returns a corrupt list and leaves an exception pending. The
        # interpreter would miss that exception in an optimized direct call, so use partial.
        return list(partial(record.headers)() or ())
    except (SystemError, UnicodeDecodeError):
        record.set_headers([])  # The next headers() call would return the corrupt list again.
        return None


def to_record(raw: Any, headers: Headers | None) -> Record:
    return Record(raw.topic(), raw.partition(), raw.offset(), raw.timestamp()[1], raw.key(), raw.value(), headers or [])
