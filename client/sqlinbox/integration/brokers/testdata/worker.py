"""A conformance worker that consumes from RabbitMQ with the Python SDK's SQL inbox.

It retries every failure, so it has no dead letters. The protocol is in
broker/internal/conformance/README.md.
"""

import hashlib
import json
import logging
import os
import queue
import signal
import sys
import threading
import time
import urllib.parse
import urllib.request
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress

import amqp
import kvonce
import psycopg

log = logging.getLogger(__name__)
config = json.loads(os.environ["KVONCE_CONFORMANCE_WORKER"])
consumer = config["Endpoint"]["Queue"]
inbox = kvonce.SqlInbox("postgres", consumer)
downstream = urllib.request.build_opener(urllib.request.ProxyHandler({}))
draining = threading.Event()
local = threading.local()


def emit(event, key=""):
    os.write(1, f"{event} {key[:40]}\n".encode())


def apply(key, body):
    """Commits the message, and returns whether it was a duplicate."""
    message_id = f"{key[:40]}#{hashlib.sha256(body).hexdigest()[:16]}"
    ran = False

    def handle(connection):
        nonlocal ran
        ran = True
        try:
            url = config["Downstream"] + "?" + urllib.parse.urlencode({"id": message_id})
            with downstream.open(url, b"") as reply:
                response = reply.read().decode()
        finally:
            emit("handler-returned", key)
        if response != "accept":
            raise RuntimeError(f"downstream response: {response}")
        connection.execute("INSERT INTO changes (consumer, id) VALUES (%s, %s)", (consumer, message_id))

    if not hasattr(local, "connection") or local.connection.closed:
        local.connection = psycopg.connect(config["Settings"], autocommit=True)
    with local.connection.transaction():
        inbox.once(local.connection, key, handle, body=body)
    return not ran


class Subscription:
    """One AMQP connection. Only the main thread uses it, so the handlers queue their results."""

    def __init__(self, pool):
        self.pool, self.results, self.unsettled = pool, queue.SimpleQueue(), 0
        self.lost = threading.Event()
        self.latest: dict[str, Future] = {}  # by order key

    def interrupted(self):
        return draining.is_set() or self.lost.is_set()

    def receive(self, message):
        key = message.headers["business-key"]
        order_key = message.headers.get("order-key", key)
        emit("delivery-received", key)
        self.unsettled += 1
        self.latest[order_key] = self.pool.submit(self.process, message, key, self.latest.get(order_key))

    def process(self, message, key, predecessor):
        if predecessor:
            predecessor.result()  # It was submitted first, so it has a thread.
        done = False
        while not done and not self.interrupted():
            try:
                emit("duplicate" if apply(key, bytes(message.body)) else "processed", key)
                done = True
            except Exception as error:  # noqa: BLE001 - every failure is retried
                log.warning("%s failed: %s", key, error)
                time.sleep(0.3)
        self.results.put((key, message.delivery_tag if done else None))

    def run(self):
        with amqp.Connection(config["Endpoint"]["Addr"], "worker", "worker") as connection:
            channel = connection.channel()
            channel.auto_decode = False
            channel.basic_qos(0, config["MaxPending"] or 1000, False)
            channel.basic_consume(consumer, callback=self.receive)
            emit("source-opened")
            while not draining.is_set() or self.unsettled:
                with suppress(TimeoutError):
                    connection.drain_events(timeout=0.02)
                while not self.results.empty():
                    self.settle(channel)

    def settle(self, channel):
        key, tag = self.results.get()
        self.unsettled -= 1
        emit("delivery-settled", key)
        if tag and channel:
            emit("delivery-acknowledging", key)
            channel.basic_ack(tag)


def drain(*_):
    draining.set()
    emit("worker-draining")


def exit_with_the_test():
    os.read(sys.stdin.fileno(), 1)
    os._exit(1)


signal.signal(signal.SIGTERM, drain)
threading.Thread(target=exit_with_the_test, daemon=True).start()
with ThreadPoolExecutor(config["Concurrency"]) as handlers:
    while not draining.is_set():
        subscription = Subscription(handlers)
        try:
            subscription.run()
        except (OSError, amqp.AMQPError) as error:
            log.warning("reconnecting: %s", error)
            subscription.lost.set()
            while subscription.unsettled:
                subscription.settle(None)
            time.sleep(0.3)
