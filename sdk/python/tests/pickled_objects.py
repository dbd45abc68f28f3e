"""Builds what test_pickles.py records besides errors and results. Pickles name these functions."""

import sqlite3
from typing import Any
from unittest.mock import patch

import kvonce
from kvonce import asgi, kafka, rabbitmq, sqs, testing
from kvonce._lifetime import Term
from kvonce._store.lock_queue import lock_lost
from kvonce._store.session_flows import _ephemeral_lost

TABLES = [
    ("sqlite", {}),
    ("postgres", {"table_prefix": "own", "schema": "Tenant-1"}),
    ("mysql", {"schema": "tenant"}),
]


def connect() -> sqlite3.Connection:
    return sqlite3.connect("pickles.db")


async def connect_async() -> Any:
    raise ConnectionRefusedError


def key(message: kvonce.BrokerMessage) -> bytes:
    return message.body


def entity(message: kvonce.BrokerMessage) -> tuple[str, int]:
    return "account", int(message.body)


def handle(connection: Any, message: kvonce.BrokerMessage) -> None:
    pass


async def handle_async(connection: Any, message: kvonce.BrokerMessage) -> None:
    pass


def used_consumer() -> kvonce.SqlConsumer:
    """It has the history of a message that waits."""
    consumer = kvonce.SqlConsumer(kvonce.SqlInbox("sqlite", "debits"), connect, key=key, handler=handle, entity=entity)
    with patch("sqlite3.connect", side_effect=ConnectionRefusedError):
        assert consumer.attempt(kvonce.BrokerMessage(b"2")).status == "waiting"
    return consumer


def objects() -> dict[str, Any]:
    """The other public objects hold a lock or a TLS context, which pickle rejects."""
    inboxes = [kvonce.SqlInbox(dialect, "debits", retention=3600, **names) for dialect, names in TABLES]
    modules = (kvonce, asgi, kafka, rabbitmq, sqs, testing)
    return {
        "inboxes": inboxes,
        "outboxes": [kvonce.SqlOutbox(dialect, "orders", max_event_bytes=999, **names) for dialect, names in TABLES],
        "consumer": used_consumer(),
        "async_consumer": kvonce.SqlConsumer(inboxes[1], connect_async, key=key, handler=handle_async),
        "rabbit_source": rabbitmq.RabbitSource("amqp://127.0.0.1", "payments", dead_letter_queue="dead"),
        "kafka_source": kafka.KafkaSource({"group.id": "debits"}, "payments", dead_letter_topic="dead"),
        "lifetimes": [kvonce.Lifetime(Term((0, 0), 1, "lapsed", lost)) for lost in (_ephemeral_lost, lock_lost)],
        "exports": {(each.__name__, name): getattr(each, name) for each in modules for name in each.__all__},
    }
