"""The Python program of package relayprocess."""

import itertools
import logging
import os
import sys
import threading
from queue import SimpleQueue

import kvonce

DIALECT, DATABASE = os.environ["RELAY_DIALECT"], os.environ["RELAY_DATABASE"]
PORT = int(os.environ["RELAY_PORT"])

numbers = itertools.count()
calls: dict[str, SimpleQueue[tuple[str, str]]] = {}
output = threading.Lock()


def connect() -> object:
    if DIALECT == "postgres":
        import psycopg

        return psycopg.connect(host="127.0.0.1", port=PORT, user="postgres", dbname=DATABASE, sslmode="disable")
    if DIALECT == "mysql":
        import pymysql

        return pymysql.connect(host="127.0.0.1", port=PORT, user="root", database=DATABASE, ssl_disabled=True)
    import sqlite3

    connection = sqlite3.connect(DATABASE, timeout=60)
    connection.execute("PRAGMA synchronous = OFF")
    return connection


def write(*fields: object) -> None:
    with output:
        os.write(1, ("\t".join(map(str, fields)) + "\n").encode())


def publish(event: kvonce.OutboxEvent) -> None:
    attempt = kvonce.OutboxAttempt.current()
    age_ms = round(attempt.age * 1000)
    call = str(next(numbers))
    result = calls[call] = SimpleQueue()
    write(call, event.key, event.topic, event.order_key or "", event.body.decode(), attempt.number, age_ms)
    verdict, reason = result.get()
    if verdict != "confirm":
        raise kvonce.GiveUp(reason) if verdict == "giveup" else RuntimeError(reason)


def read_responses() -> None:
    for line in sys.stdin:
        call, verdict, reason = line.removesuffix("\n").split("\t")
        calls.pop(call).put((verdict, reason))
    os._exit(0)


logging.basicConfig(level=logging.INFO)
threading.Thread(target=read_responses, daemon=True).start()
write("ready")
kvonce.SqlOutbox(DIALECT, os.environ["RELAY_OUTBOX"]).relay(
    connect,
    publish,
    concurrency=int(os.environ["RELAY_CONCURRENCY"]),
    publish_timeout=int(os.environ["RELAY_TIMEOUT_MS"]) / 1000,
    destination=os.environ["RELAY_DESTINATION"] or None,
)
