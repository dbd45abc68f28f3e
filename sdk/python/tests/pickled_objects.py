"""Builds the objects that a program can pickle for its workers. Pickles name these functions."""

import sqlite3
from typing import Any
from unittest.mock import patch

import kvonce
from kvonce import kafka, rabbitmq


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
    postgres_inbox = kvonce.SqlInbox("postgres", "debits")
    return {
        "inbox": kvonce.SqlInbox("sqlite", "debits", retention=3600),
        "outbox": kvonce.SqlOutbox("sqlite", "orders"),
        "consumer": used_consumer(),
        "async_consumer": kvonce.SqlConsumer(postgres_inbox, connect_async, key=key, handler=handle_async),
        "rabbit_source": rabbitmq.RabbitSource("amqp://127.0.0.1", "payments", dead_letter_queue="dead"),
        "kafka_source": kafka.KafkaSource({"group.id": "debits"}, "payments", dead_letter_topic="dead"),
    }
