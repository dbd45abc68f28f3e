"""The elections in broker_cases.py depend on timing. This test gives the publisher each report directly."""

import time
from types import SimpleNamespace

import confluent_kafka
import kvonce
import pytest
from kvonce.kafka import KafkaPublisher


def test_only_a_report_with_an_offset_confirms_an_event(monkeypatch):
    offsets = iter([0, None])

    def produce(*_, headers, on_delivery):
        on_delivery(None, SimpleNamespace(offset=offsets.__next__))

    producer = SimpleNamespace(produce=produce, poll=time.sleep, purge=lambda: None)
    monkeypatch.setattr(confluent_kafka, "Producer", lambda *_, **__: producer)
    event = kvonce.OutboxEvent("key", "topic", b"", None, {})
    with KafkaPublisher({"bootstrap.servers": "127.0.0.1:1"}) as publish:
        publish(event)
        with pytest.raises(confluent_kafka.KafkaException, match="no offset"):
            publish(event)
