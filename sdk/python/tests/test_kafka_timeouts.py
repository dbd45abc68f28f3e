"""The failover test measures the pause after a leader has frozen, but asserts nothing about its length."""

import confluent_kafka
import pytest
from kvonce.kafka import KafkaSource


@pytest.mark.parametrize(("own", "expected"), [({}, 30_000), ({"socket.timeout.ms": 90_000}, 90_000)])
def test_a_fetch_times_out_within_half_a_minute_by_default(monkeypatch, own, expected):
    settings = {}

    def record_settings(config):
        settings.update(config)
        raise InterruptedError

    monkeypatch.setattr(confluent_kafka, "Consumer", record_settings)
    source = KafkaSource({"bootstrap.servers": "127.0.0.1:1", "group.id": "g"} | own, "t", dead_letter_topic="dead")
    with pytest.raises(InterruptedError), source._consumer({}):
        pass
    assert settings.get("socket.timeout.ms") == expected
