"""The source and the outbox publisher for RabbitMQ. They need pika."""

import copy
import secrets
from collections.abc import Callable, Generator, Mapping
from contextlib import closing, suppress
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from time import monotonic
from typing import Any, Self

import pika

from ._brokers.amqp import Brokers, Channel, Connection, Parameters, Publisher
from ._consumer.loop import Delivery, Lane, Loop
from ._consumer.replay import Letter, parse_time
from ._consumer_message import (
    CODE_HEADER,
    CONSUMER_HEADER,
    REASON_HEADER,
    TIMESTAMP_HEADER,
    BrokerMessage,
    as_text,
    dead_letter,
)
from ._encoding import to_integer
from ._errors import AuthError, InvalidArgumentError, invalid
from ._outbox_event import OutboxEvent
from ._sql.private import require_members
from ._sql.tables import misconfigured

__all__ = ["RabbitPublisher", "RabbitSource"]

_QUEUE, _REPLAY = "kvonce-queue", "kvonce-replay"
_REASONS = (CONSUMER_HEADER, REASON_HEADER, CODE_HEADER, TIMESTAMP_HEADER, _QUEUE)
_DISPLACED = ("kvonce-exchange", "kvonce-routing-key", "kvonce-expiration", "kvonce-user-id", "kvonce-cc")
_LABELS = (*_REASONS, *_DISPLACED, _REPLAY)
_DELIVERY_COUNT = "x-delivery-count"
_FRAME_OVERHEAD = 20
_MIN_IDLE_SECONDS, _MAX_IDLE_SECONDS = 10.0, 60.0
_RENEW_AT_DELIVERIES = 10  # half of a quorum queue's default delivery limit
_REJECTIONS = (pika.exceptions.ChannelClosedByBroker, pika.exceptions.NoFreeChannels)


class RabbitSource:
    """A quorum or classic queue for `Consumer.run` and `Consumer.replay`.

    Args:
        parameters: A URL or pika's connection parameters, or a list with one for each node.
        dead_letter_queue: An existing durable queue.
        prefetch: The number of unacknowledged messages for each handler.
        max_redeliveries: Dead-letters a message that a quorum queue has redelivered more often, before
            the queue's delivery limit deletes it. Pass None if the queue has no such limit.
    """

    def __init__(
        self,
        parameters: Parameters,
        queue: str,
        *,
        dead_letter_queue: str,
        prefetch: int = 50,
        max_redeliveries: int | None = 15,
    ) -> None:
        if not all(isinstance(name, str) and name for name in (queue, dead_letter_queue)) or queue == dead_letter_queue:
            raise invalid("queue and dead_letter_queue must be the names of two different queues")
        self._brokers = Brokers(parameters)
        self._queue = queue
        self._dead_letter_queue = dead_letter_queue
        self._prefetch = to_integer("prefetch", prefetch, 1, 2000)
        self._limit = None if max_redeliveries is None else to_integer("max_redeliveries", max_redeliveries, 1)

    def _receive(self, loop: Loop) -> None:
        # An alarm blocks a connection that publishes, so acknowledgments have another one.
        with closing(Publisher(self._brokers)) as publisher:
            failures, has_subscribed, check_first, can_check = 0, False, False, True
            connection: Connection | None = None
            # The deliveries that exceeded max_redeliveries and await dead-lettering. They outlast a
            # subscription, because the broker might not deliver them again.
            over_limit = Lane()
            while not loop.closing.is_set():
                if over_limit.deliveries:
                    loop.closing.wait(0.05)
                    continue
                try:
                    if not has_subscribed:
                        _check_can_publish(publisher)
                    with closing(self._brokers.connect(connection)) as connection:
                        channel = Channel(connection)
                        require_members("pika", channel.pika, "_consumers")
                        channel.call("queue_declare", self._dead_letter_queue, passive=True)
                        with closing(_Subscription(self, loop, channel, publisher, over_limit)) as subscription:
                            subscription.start(check_first=check_first, can_check=can_check)
                            failures, has_subscribed, check_first = 0, True, False
                            subscription.wait()
                except Exception as error:  # pika has several families of connection errors.
                    if not has_subscribed:
                        _raise_if_misconfigured(error)
                    loop.warnings.warn("consumer %r: reconnecting to RabbitMQ: %r", loop.name, error)
                    failures += 1
                    check_first |= isinstance(error, TimeoutError | _NodeCheckError)
                    can_check = not isinstance(error, _ChannelLimitError)
                    loop.closing.wait(min(5, 0.1 * 2 ** min(failures, 6)))

    def _copy(self, publisher: Publisher, message: BrokerMessage, labels: Mapping[str, object]) -> None:
        """Publish without the fields that would make RabbitMQ expire, reject or reroute the copy."""
        properties = copy.copy(message.properties)
        headers = properties.headers or {}
        values = message.exchange, message.topic, properties.expiration, properties.user_id, headers.get("CC")
        displaced = {name: value for name, value in zip(_DISPLACED, values, strict=True) if value}
        own = {name: value for name, value in headers.items() if name not in (*_LABELS, "CC", "BCC", _DELIVERY_COUNT)}
        own = {name: value for name, value in own.items() if _can_encode(name, value)}
        properties.expiration = properties.user_id = None
        properties.delivery_mode = pika.spec.PERSISTENT_DELIVERY_MODE
        properties.headers = own | displaced | dict(labels)
        if sum(map(len, properties.encode())) + _FRAME_OVERHEAD > publisher.frame_size():
            properties.headers = own
        publisher.publish("", self._dead_letter_queue, message.body, properties)

    def _letters(self, consumer: str) -> Generator[Letter, None, None]:
        replay_id = secrets.token_hex(8)
        try:
            with closing(Publisher(self._brokers)) as publisher, closing(self._brokers.connect()) as connection:
                publisher.publish("", "", b"", None, mandatory=False)  # Take no letter unless it can be put back.
                channel = Channel(connection)
                empty = [pika.spec.Basic.GetEmpty]
                connection.submit(lambda: channel.pika.add_callback(lambda _: channel.respond(), empty, False))
                remaining = None
                while remaining != 0 and (response := channel.call("basic_get", self._dead_letter_queue)):
                    _, method, properties, body = response
                    remaining = method.message_count + 1 if remaining is None else remaining
                    settle = partial(self._settle, publisher, partial(channel.acknowledge, method.delivery_tag))
                    if _redeliveries(method, properties) >= _RENEW_AT_DELIVERIES:  # Another failure could delete it.
                        self._letter(properties, body, "", settle).settle(False)
                    elif (properties.headers or {}).get(_REPLAY) != replay_id:  # A priority can put it ahead.
                        remaining -= 1
                        yield self._letter(properties, body, replay_id, settle)
                channel.call("queue_declare", self._dead_letter_queue, passive=True)  # follows the acknowledgments
        except Exception as error:
            _raise_if_misconfigured(error)
            raise ConnectionError(f"cannot read the dead-letter queue ({error!r}); run the replay again") from error

    def _letter(self, properties: Any, body: bytes, replay_id: str, settle: Callable[..., None]) -> Letter:
        headers = properties.headers or {}
        labels = {name: as_text(headers[name]) for name in _REASONS if name in headers}
        exchange, key, expiration, user, cc = (headers.get(name) for name in _DISPLACED)
        stored, queue = parse_time(labels.get(TIMESTAMP_HEADER)), labels.get(_QUEUE)
        if CONSUMER_HEADER not in labels and (death := self._death(headers)):  # RabbitMQ has moved it.
            exchange, [key, *_] = death.get("exchange"), death.get("routing-keys") or [None]
            stored, queue = death.get("time"), death.get("queue")
        properties.headers = {name: value for name, value in headers.items() if name not in (*_LABELS, _DELIVERY_COUNT)}
        properties.headers |= {"CC": cc} if cc else {}
        properties.expiration, properties.user_id = properties.expiration or expiration, properties.user_id or user
        message = _to_message(as_text(exchange), as_text(key), properties, body)
        variant = None if exchange or key else replace(message, exchange="other", topic="other")
        times = [stored.timestamp() if isinstance(stored, datetime) else None, properties.timestamp]
        keep = partial(settle, message, labels | {_REPLAY: replay_id})
        return Letter(message, variant, labels, times, queue not in (None, self._queue), keep)

    def _death(self, headers: Mapping[str, Any]) -> Any:
        deaths = headers.get("x-death")
        tables = [each for each in deaths if isinstance(each, dict)] if isinstance(deaths, list) else []
        return next((each for each in tables if each.get("queue") == self._queue), tables[0] if tables else None)

    def _settle(
        self,
        publisher: Publisher,
        acknowledge: Callable[[], None],
        message: BrokerMessage,
        labels: Mapping[str, str],
        remove: bool,
    ) -> None:
        if not remove:  # Requeuing it would count toward a delivery limit.
            self._copy(publisher, message, labels)
        acknowledge()


class RabbitPublisher:
    """A publisher for `SqlOutbox.relay`. The topic is the routing key, and the key is the message ID.

    Args:
        parameters: As for `RabbitSource`.
        exchange: With "", the topic is the name of a queue.
        allow_unroutable: Reports whether an event needs no listener. Any other event fails until a
            queue is bound for it.
    """

    def __init__(
        self, parameters: Parameters, exchange: str, *, allow_unroutable: Callable[[OutboxEvent], bool] | None = None
    ) -> None:
        self._publisher = Publisher(Brokers(parameters))
        self._exchange = exchange
        self._allow_unroutable = allow_unroutable

    def __call__(self, event: OutboxEvent) -> None:
        if "CC" in event.headers or "BCC" in event.headers:
            raise invalid("the headers CC and BCC are reserved for RabbitMQ's routing")
        types = [value for name, value in event.headers.items() if name.lower() == "content-type"]
        properties = pika.BasicProperties(
            content_type=types[0] if types and len(types[0].encode()) <= 255 else None,
            headers=dict(event.all_headers),
            delivery_mode=pika.spec.PERSISTENT_DELIVERY_MODE,
            message_id=event.key,
        )
        mandatory = not (self._allow_unroutable and self._allow_unroutable(event))
        self._publisher.publish(self._exchange, event.topic, event.body, properties, mandatory=mandatory)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def close(self) -> None:
        """Call this after the relay has returned."""
        self._publisher.close()


class _NodeCheckError(ConnectionError):
    """The node is frozen, or cut off from its cluster."""


class _ChannelLimitError(ConnectionError):
    """A check has exceeded a limit such as the user's max-channels, and would on the next connection too."""


class _Subscription:
    """One AMQP consumer serves all handlers. Several would pass their messages to each other in a stop."""

    def __init__(
        self, source: RabbitSource, loop: Loop, channel: Channel, publisher: Publisher, over_limit: Lane
    ) -> None:
        self._source = source
        self._loop = loop
        self._channel = channel
        self._publisher = publisher
        self._lanes = [Lane() for _ in range(loop.concurrency)]
        # Deliveries over max_redeliveries have their own lane, so no stuck message delays them.
        self._over_limit = over_limit
        self._refuses_checks = False
        self._idle_since, self._idle_interval = monotonic(), _MIN_IDLE_SECONDS

    def start(self, *, check_first: bool, can_check: bool) -> None:
        self._refuses_checks = not can_check
        if check_first:  # When the majority returns, each abandoned consumer would count as a delivery.
            self._check_node()
        channel, cancelled = self._channel, ConnectionError("the broker cancelled the subscription")
        channel.connection.submit(lambda: channel.pika.add_on_cancel_callback(lambda _: channel.end(cancelled)))
        channel.call("basic_qos", prefetch_count=min(self._source._prefetch * len(self._lanes), 2000))
        # AMQP does not report a queue's type, but a stream rejects a consumer priority.
        channel.call("basic_consume", self._source._queue, self._on_message, arguments={"x-priority": 0})

    def wait(self) -> None:
        while not self._loop.closing.wait(0.05):
            if error := self._channel.error():
                raise error
            if monotonic() - self._idle_since >= self._idle_interval:
                # Each check writes to every node's disk.
                self._idle_interval = min(2 * self._idle_interval, _MAX_IDLE_SECONDS)
                self._check_node()
                self._idle_since = monotonic()
        with suppress(Exception):  # The response follows the last acknowledgments.
            self._channel.call("queue_declare", self._source._queue, passive=True)

    def close(self) -> None:
        for lane in self._lanes:
            lane.lost = True
        self._channel.close()

    def _check_node(self) -> None:
        """Remove a binding that does not exist, for which Khepri needs the cluster's majority.

        A declaration would not do, because a cut-off node responds from its own state. No queue can
        be named amq.default, and these two names need only the permissions that a source has anyway.
        """
        if self._refuses_checks:
            return
        try:
            with closing(Channel(self._channel.connection)) as channel:
                channel.call("queue_unbind", "amq.default", self._source._queue, "kvonce-check")
        except Exception as error:
            is_at_limit = getattr(error, "reply_code", None) == pika.spec.NOT_ALLOWED
            if not (is_at_limit or isinstance(error, _REJECTIONS)):
                raise _NodeCheckError(f"the node may have lost its cluster's majority: {error}") from error
            self._refuses_checks = True  # The node is not silent, and the broker would log each rejection.
            text = "consumer %r: RabbitMQ rejects the idle check, so this worker cannot detect a cut-off node: %r"
            self._loop.warnings.warn(text, self._loop.name, error)
            if is_at_limit:
                raise _ChannelLimitError("the broker closed the connection during the idle check") from error

    def _on_message(self, _: object, method: Any, properties: Any, body: bytes) -> None:
        self._idle_since, self._idle_interval = monotonic(), _MIN_IDLE_SECONDS
        message = _to_message(as_text(method.exchange), as_text(method.routing_key), properties, body)
        delivery = Delivery(
            message, partial(self._channel.acknowledge, method.delivery_tag), partial(self._copy, message)
        )
        if (limit := self._source._limit) and (count := _redeliveries(method, properties)) > limit:
            self._loop.warnings.warn(
                "consumer %r: dead-lettering messages that exceed max_redeliveries", self._loop.name
            )
            reason = RuntimeError(f"redelivered {count} times (max_redeliveries is {limit}); replay it to retry")
            delivery.rejection = dead_letter(self._loop.name, reason, message.id or "")
            self._loop.add(self._over_limit, delivery)
        else:
            self._loop.add(min(self._lanes, key=lambda lane: len(lane.deliveries)), delivery)

    def _copy(self, message: BrokerMessage, labels: Mapping[str, str]) -> None:
        now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        self._source._copy(self._publisher, message, {**labels, _QUEUE: self._source._queue, TIMESTAMP_HEADER: now})


def _can_encode(name: str, value: object) -> bool:
    """pika decodes some values that it cannot encode, such as a timestamp before 1970."""
    with suppress(Exception):
        return bool(pika.BasicProperties(headers={name: value}).encode())
    return False


def _redeliveries(method: Any, properties: Any) -> int:
    """On a first delivery, the header can only be left over from another queue."""
    count = (properties.headers or {}).get(_DELIVERY_COUNT)
    return int(count) if method.redelivered and isinstance(count, int) else 0


def _check_can_publish(publisher: Publisher) -> None:
    with suppress(TimeoutError, ConnectionError):  # An alarm must not keep the consumer from draining its queue.
        publisher.publish("", "", b"", None, mandatory=False)


def _raise_if_misconfigured(error: BaseException) -> None:
    if isinstance(error, InvalidArgumentError):
        raise error
    text = repr(error)
    if "ACCESS_REFUSED" in text or "NOT_ALLOWED" in text:
        raise AuthError(f"RabbitMQ denies access: {text}", "NOT_ALLOWED", "not_applied") from error
    if "rabbit_stream_queue" in text:
        raise misconfigured(
            "the queue is a stream, so a restart would skip its messages; use a quorum queue"
        ) from error
    if "no queue" in text:  # Any other NOT_FOUND means that the queue's node is down.
        raise misconfigured(f"a queue does not exist: {text}") from error


def _to_message(exchange: str, routing_key: str, properties: Any, body: bytes) -> BrokerMessage:
    headers = {as_text(name): as_text(value) for name, value in (properties.headers or {}).items()}
    timestamp = None
    with suppress(TypeError, ValueError, OverflowError, OSError):  # A producer can send any number, or none.
        timestamp = datetime.fromtimestamp(properties.timestamp, UTC)
    message_id = as_text(properties.message_id) or None
    return BrokerMessage(
        body, headers, routing_key, message_id, timestamp=timestamp, exchange=exchange, properties=properties
    )
