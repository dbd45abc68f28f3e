"""The guards that depend on the internals of a broker's library warn once if those are missing."""

from concurrent.futures import Future
from types import SimpleNamespace
from unittest.mock import Mock

from faststream.kafka import KafkaBroker
from kvonce._brokers.amqp import Channel
from kvonce.faststream import _share_lifetime, subscribe


def test_pika_without_its_table_of_consumers(caplog):
    def open_and_close(*members):
        native = Mock(["close", "add_on_close_callback", *members])
        pika = SimpleNamespace(channel=lambda on_open_callback: on_open_callback() or native)
        Channel(SimpleNamespace(pika=pika, closed=Future(), submit=lambda call, *_: call())).close()
        native.close.assert_called_once()

    open_and_close("_consumers")
    assert "_consumers" not in caplog.text
    for _ in range(2):
        open_and_close()
    assert caplog.text.count("pika lacks _consumers") == 1


def test_faststream_without_its_method_that_reads_a_record(caplog):
    subscribe(KafkaBroker("127.0.0.1:1"), Mock(), "topic", group_id="group", dead_letter_topic="dead")
    assert "get_msg" not in caplog.text
    for _ in range(2):
        _share_lifetime(type("Subscriber", (), {})(), Mock())
    assert caplog.text.count("FastStream lacks get_msg") == 1
