"""How the RabbitMQ source and publisher leave a failed node, with a fake pika on virtual time."""

import math
import threading
from collections.abc import Callable
from concurrent.futures import wait
from contextlib import suppress
from functools import partial
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pika
import pytest
from kvonce import KvonceError, rabbitmq
from kvonce._brokers import amqp

URLS = ["amqp://a", "amqp://b", "amqp://c"]


class Cluster:
    """The queue "silent" never confirms, and the routing key "unbound" reaches no queue."""

    def __init__(self) -> None:
        self.now = 0.0
        self.faults: dict[str, str] = {}
        self.dialed = ""
        self.consumers = 0  # counts requests, even those without a response
        self.checks: list[int] = []  # the time of each request
        self.deliver_at = math.inf
        self.on_message: Callable[..., None] = Mock()
        self.refuses_checks = self.has_busy_handlers = False
        self.max_channels: int | None = None  # for each connection
        self.limits_user = False  # A second channel exceeds the user's max-channels.
        self.unread: list[Callable[[], object]] = []  # responses that arrive while a handler holds the GIL
        self.meanwhile: Callable[[], object] = lambda: None

    def wait(self, futures: list[Any], timeout: float, *_: object) -> Any:
        if self.unread:
            self.unread.pop()()
        elif not any(each.done() for each in futures):
            deadline = self.now + timeout
            self.meanwhile()
            self.now = deadline
        return wait(futures, 0)

    def connect(self, node: Any, on_open: Callable[..., None], _: object, on_close: Callable[..., None]) -> Mock:
        self.dialed += node.host
        self.newest = connection = Mock(on_close=on_close)
        connection.ioloop.add_callback_threadsafe = lambda call: call()
        connection.channel.side_effect = partial(self._open, node.host, connection)
        if self.faults.get(node.host) != "frozen":
            on_open(connection)
        return connection

    def _open(self, host: str, connection: Mock, on_open_callback: Callable[[], None]) -> Mock:
        if self.max_channels and connection.channel.call_count > self.max_channels:
            raise pika.exceptions.NoFreeChannels
        if self.limits_user and connection.channel.call_count > 1:
            connection.on_close(connection, pika.exceptions.ConnectionClosedByBroker(530, "NOT_ALLOWED"))
        else:
            on_open_callback()
        return self._channel(host, connection)

    def _hold_the_gil(self) -> None:
        self.now += 16

    def _unbind(self, host: str, channel: Mock, *_: object, callback: Callable[..., None]) -> None:
        self.checks.append(round(self.now))
        if self.refuses_checks:
            refusal = pika.exceptions.ChannelClosedByBroker(403, "ACCESS_REFUSED")
            channel.add_on_close_callback.call_args.args[0](channel, refusal)
        elif self.has_busy_handlers:  # The waiting thread runs again before the connection's thread.
            self.unread = [callback, self._hold_the_gil]
        elif host not in self.faults:
            callback(Mock())

    def _channel(self, host: str, connection: Mock) -> Mock:
        def respond(*_: object, callback: Callable[..., None], **__: object) -> None:
            callback(Mock())

        def publish(_exchange: str, key: str, _body: bytes, _properties: object, mandatory: bool) -> None:
            fault, confirm = self.faults.get(host), channel.confirm_delivery.call_args.args[0]
            if fault == "alarm":
                connection.add_on_connection_blocked_callback.call_args.args[0]()
            elif key in ("", "unbound"):
                if mandatory:
                    channel.add_on_return_callback.call_args.args[0](channel, pika.spec.Basic.Return())
                confirm(SimpleNamespace(method=pika.spec.Basic.Ack()))
            elif key != "silent" and fault != "cut off":
                confirm(SimpleNamespace(method=pika.spec.Basic.Nack() if fault else pika.spec.Basic.Ack()))

        def consume(_queue: str, on_message: Callable[..., None], callback: Callable[..., None], **_: object) -> None:
            self.consumers += 1
            self.on_message = on_message
            if host not in self.faults:
                callback(Mock())

        channel = Mock(basic_consume=consume, basic_publish=publish, queue_declare=respond, basic_qos=respond)
        channel.queue_unbind = partial(self._unbind, host, channel)
        channel.confirm_delivery.side_effect = respond
        return channel


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Cluster:
    cluster = Cluster()
    monkeypatch.setattr(pika, "SelectConnection", cluster.connect)
    monkeypatch.setattr(amqp, "wait", cluster.wait)
    for module in (amqp, rabbitmq):
        monkeypatch.setattr(module, "monotonic", lambda: cluster.now, raising=False)
    return cluster


@pytest.fixture
def publish(cluster: Cluster) -> Callable[[str], bool]:
    """Events, dead letters and replays all use this publisher."""
    publisher = amqp.Publisher(amqp.Brokers(URLS))

    def is_confirmed(key: str) -> bool:
        cluster.now += 1
        with suppress(TimeoutError, ConnectionError):
            publisher.publish("", key, b"", None, mandatory=False)
            return True
        return False

    return is_confirmed


@pytest.mark.parametrize("fault", ["cut off", "cut off without a replica"])
def test_a_publisher_leaves_a_cut_off_node(cluster: Cluster, publish: Callable[[str], bool], fault: str) -> None:
    cluster.meanwhile = lambda: publish("unbound")
    for node in "abc":
        cluster.faults, deadline = {node: fault}, cluster.now + 20
        while not publish("orders"):
            assert cluster.now < deadline
    assert cluster.dialed == "abca"


def test_a_silent_queue_does_not_delay_a_failover(cluster: Cluster, publish: Callable[[str], bool]) -> None:
    while cluster.now < 600:
        assert not publish("silent")
    cluster.faults[cluster.dialed[-1]] = "cut off"
    assert not publish("orders")
    assert publish("orders")


def test_a_frozen_node_is_skipped(cluster: Cluster, publish: Callable[[str], bool]) -> None:
    cluster.faults["a"] = "frozen"
    assert publish("orders")
    assert cluster.dialed == "ab"


@pytest.mark.parametrize(("case", "replacements"), [("alarm", 0), ("busy", 0), ("quiet", 5), ("alone", 5)])
def test_an_alarm_or_a_silent_queue_causes_no_reconnect_loop(
    cluster: Cluster, publish: Callable[[str], bool], case: str, replacements: int
) -> None:
    if case == "alarm":
        cluster.faults["a"] = "alarm"
    if case == "busy":
        cluster.meanwhile = lambda: publish("orders")
    while cluster.now < 600:  # The pauses are 30, 60, 120 and 240 s.
        assert not publish("silent")
        assert case != "quiet" or publish("orders")
    assert len(cluster.dialed) == 1 + replacements


def receive(cluster: Cluster, seconds: int, cut_off_nodes: Callable[[], str]) -> Mock:
    class Closing(threading.Event):
        def wait(self, timeout: float | None = None) -> bool:
            cluster.now += timeout or 0
            if cluster.now >= cluster.deliver_at:
                cluster.deliver_at = math.inf
                cluster.on_message(None, pika.spec.Basic.Deliver(), pika.BasicProperties(), b"")
            return self.is_set()

        def is_set(self) -> bool:
            cluster.faults = dict.fromkeys(cut_off_nodes(), "cut off")
            return cluster.now > seconds

    source = rabbitmq.RabbitSource(URLS, "payments", dead_letter_queue="dead")
    source._receive(loop := Mock(concurrency=1, closing=Closing()))
    return loop.warnings.warn


@pytest.mark.parametrize(("cut_off_at", "dialed"), [(0, "abc"), (60, "abc"), (1000, "ab")])
def test_an_idle_consumer_leaves_a_cut_off_node(cluster: Cluster, cut_off_at: int, dialed: str) -> None:
    receive(cluster, 120, lambda: "b" if cluster.now >= cut_off_at else "")
    assert cluster.dialed == dialed


@pytest.mark.parametrize(("refused", "checks"), [(False, 2), (True, 1)])
def test_an_idle_worker_adds_no_consumer(cluster: Cluster, refused: bool, checks: int) -> None:
    cluster.refuses_checks = refused
    assert receive(cluster, 59, lambda: "").call_count == int(refused)
    assert (cluster.consumers, len(cluster.checks), cluster.dialed) == (1, checks, "ab")


def test_an_idle_worker_checks_more_rarely_until_its_next_delivery(cluster: Cluster) -> None:
    cluster.deliver_at = 205
    receive(cluster, 250, lambda: "")
    assert cluster.checks == [10, 30, 70, 130, 190, 215, 235]


def test_a_handler_that_holds_the_gil_does_not_fail_a_check(cluster: Cluster) -> None:
    cluster.has_busy_handlers = True
    receive(cluster, 300, lambda: "").assert_not_called()
    assert cluster.checks
    assert cluster.dialed == "ab"


def test_a_worker_without_a_free_channel_keeps_its_subscription(cluster: Cluster) -> None:
    cluster.max_channels = 1
    receive(cluster, 300, lambda: "").assert_called_once()
    assert (cluster.consumers, cluster.dialed) == (1, "ab")


@pytest.mark.parametrize("cut_off_until", [0, 5])  # After a timeout, the check precedes the first subscription.
def test_a_worker_at_its_users_channel_limit_reconnects_once(cluster: Cluster, cut_off_until: int) -> None:
    cluster.limits_user = True
    warnings = str(receive(cluster, 300, lambda: "b" if cluster.now < cut_off_until else "").call_args_list)
    assert (cluster.consumers, cluster.dialed) == (2, "abca" if cut_off_until else "abc")
    assert "cannot detect" in warnings
    assert "majority" not in warnings


def test_a_worker_checks_again_on_a_later_connection_because_the_limit_may_have_passed(cluster: Cluster) -> None:
    def restart_the_broker() -> str:
        if cluster.limits_user and cluster.now >= 60:
            cluster.limits_user = False
            cluster.newest.on_close(cluster.newest, pika.exceptions.StreamLostError())
        return ""

    cluster.limits_user = True
    receive(cluster, 80, restart_the_broker)
    assert cluster.checks == [70]


def test_a_worker_does_not_subscribe_without_a_majority(cluster: Cluster) -> None:
    receive(cluster, 660, lambda: "abc" if 1 < cluster.now < 600 else "")
    assert cluster.consumers == 2  # before and after the outage


def test_urls_that_were_split_at_commas(cluster: Cluster) -> None:
    brokers = amqp.Brokers(["amqp://a/ ", " amqp://b"])
    assert [brokers.connect().node.virtual_host for _ in range(2)] == ["/", "/"]
    assert cluster.dialed == "ab"
    with pytest.raises(KvonceError, match="empty URL"):
        amqp.Brokers(["amqp://a", " "])
