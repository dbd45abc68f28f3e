"""If a broker's library lacks one of its internals, the worker stops, or warns if no message is at risk."""

import threading
from concurrent.futures import Future
from types import SimpleNamespace
from unittest.mock import Mock

import kvonce
import pytest
from faststream.kafka import KafkaBroker
from kvonce.faststream import _share_lifetime, subscribe
from kvonce.rabbitmq import RabbitSource


def test_pika_without_its_table_of_consumers(monkeypatch):
    channel = Mock(["close", "add_on_close_callback"])
    pika = SimpleNamespace(channel=lambda on_open_callback: on_open_callback() or channel)
    connection = SimpleNamespace(pika=pika, closed=Future(), submit=lambda call, *_: call(), close=Mock())
    source = RabbitSource("amqp://127.0.0.1:1", "payments", dead_letter_queue="dead")
    monkeypatch.setattr(source._brokers, "connect", lambda _: connection)
    monkeypatch.setattr("kvonce.rabbitmq._check_can_publish", Mock())
    loop = Mock(closing=threading.Event())
    loop.warnings.warn.side_effect = lambda *_: loop.closing.set()  # Otherwise it would reconnect forever.
    with pytest.raises(kvonce.InvalidArgumentError, match=r"lacks _consumers.*use pika 1\.5"):
        source._receive(loop)


def test_faststream_without_its_method_that_reads_a_record(caplog):
    subscribe(KafkaBroker("127.0.0.1:1"), Mock(), "topic", group_id="group", dead_letter_topic="dead")
    assert "get_msg" not in caplog.text
    for _ in range(2):
        _share_lifetime(type("Subscriber", (), {})(), Mock())
    assert caplog.text.count("FastStream lacks get_msg") == 1
