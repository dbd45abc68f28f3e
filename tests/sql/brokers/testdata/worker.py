"""A conformance worker on the Python SDK's consumers. The protocol is in broker/internal/conformance/README.md.

With the argument --in-order, it has one handler. It touches the SDK's internals only to report events.
"""

import hashlib
import json
import logging
import os
import signal
import sys
import threading
import time
import urllib.parse
import urllib.request
from pathlib import Path

import kvonce
from kvonce._consumer.loop import Loop

config = json.loads(os.environ["KVONCE_CONFORMANCE_WORKER"])
name, address = config["Endpoint"]["Queue"], config["Endpoint"]["Addr"]
downstream = urllib.request.build_opener(urllib.request.ProxyHandler({}))
unsettled = {}  # the lane and key of each delivery


def emit(event, key=""):
    os.write(1, f"{event} {key[:40]}\n".encode())


def key_of(message):
    return message.headers.get("business-key", "")


def call_downstream(message, idempotency_key=""):
    """Returns the message's ID, and whether its transaction must fail."""
    message_id = f"{key_of(message)[:40]}#{hashlib.sha256(message.body).hexdigest()[:16]}"
    query = urllib.parse.urlencode({"id": message_id, "idempotency-key": idempotency_key})
    try:
        with downstream.open(f"{config['Downstream']}?{query}", b"") as reply:
            response = reply.read().decode()
    finally:
        emit("handler-returned", key_of(message))
    if response in ("accept", "bad-txn"):
        return message_id, response == "bad-txn"
    if response == "reject":
        raise kvonce.GiveUp("not a valid header value:\r\n\x00\udcff", not_sent=True)
    if response == "retry-later" or (response == "fail" and config["Breaker"]):
        raise kvonce.RetryLater("connection refused", not_sent=True)
    if response == "fail":
        raise kvonce.NotSent("connection refused")
    raise RuntimeError(f"downstream response: {response}")


def insert_change(connection, message):
    message_id, must_fail = call_downstream(message)
    connection.execute("INSERT INTO changes (consumer, id) VALUES (%s, %s)", (name, message_id))
    if must_fail:
        connection.execute("INSERT INTO changes (id) VALUES (NULL)")


def stage_change(attempt, message):
    message_id, must_fail = call_downstream(message, attempt.idempotency_key if config["External"] else "")
    append = kvonce.Op.append(f"applied/{name}", f"{message_id}\n")
    attempt.stage(then=[append, kvonce.Op.increment(f"applied/{name}")] if must_fail else [append])


def observe(message, decision):
    emit(decision.code.lower() or decision.status, key_of(message))


def new_consumer():
    options = {"key": key_of, "max_attempts": config["MaxAttempts"], "backoff": (0.1, 1), "observer": observe}
    if not config["HTTPEndpoints"]:
        import psycopg

        inbox = kvonce.SqlInbox("postgres", name)
        return kvonce.SqlConsumer(inbox, lambda: psycopg.connect(config["Settings"]), handler=insert_change, **options)
    client = kvonce.Client(config["HTTPEndpoints"], token=config["Settings"].split()[0])
    options |= {"idempotency_window": 24 * 3600} if config["External"] else {"rerunnable": True}
    return kvonce.ClusterConsumer(client, name, handler=stage_change, lease=config["Lease"] / 1e9, **options)


def kafka_source():
    import confluent_kafka
    from kvonce.kafka import KafkaSource

    class ObservedConsumer(confluent_kafka.Consumer):
        def subscribe(self, topics, **callbacks):
            super().subscribe(topics, on_assign=lambda *_: emit("source-opened"), **callbacks)

    confluent_kafka.Consumer = ObservedConsumer
    settings = {"bootstrap.servers": address, "group.id": name}
    settings |= {"session.timeout.ms": 4000, "heartbeat.interval.ms": 300}
    return KafkaSource(settings, [name], dead_letter_topic=f"{name}-dead")


def rabbit_source():
    from kvonce import rabbitmq

    class ObservedSubscription(rabbitmq._Subscription):
        def start(self, **options):
            super().start(**options)
            emit("source-opened")

    rabbitmq._Subscription = ObservedSubscription
    url, prefetch = f"amqp://worker:worker@{address}", config["MaxPending"] or 1
    return rabbitmq.RabbitSource(url, name, dead_letter_queue=f"{name}-dead", prefetch=prefetch, max_redeliveries=None)


def settle(token):
    if entry := unsettled.pop(token, None):
        emit("delivery-settled", entry[1])


def observed_add(loop, lane, delivery, add=Loop.add):
    token, key, acknowledge, copy = object(), key_of(delivery.message), delivery.acknowledge, delivery.copy

    def observed_acknowledge():
        emit("delivery-acknowledging", key)
        acknowledge()
        settle(token)

    def observed_copy(headers):
        copy(headers)
        emit("delivery-dead-lettered", key)

    delivery.acknowledge, delivery.copy = observed_acknowledge, observed_copy
    emit("delivery-received", key)
    unsettled[token] = lane, key
    add(loop, lane, delivery)


def settle_lost_deliveries():
    while True:
        time.sleep(0.1)
        for token, (lane, _) in unsettled.copy().items():
            if lane.lost:
                settle(token)


def exit_with_the_test():
    os.read(sys.stdin.fileno(), 1)
    os._exit(1)


def run(consumer, source):
    stop = threading.Event()

    def drain(*_):
        stop.set()
        emit("worker-draining")

    signal.signal(signal.SIGTERM, drain)
    Loop.add = observed_add
    threading.Thread(target=settle_lost_deliveries, daemon=True).start()
    concurrency = 1 if "--in-order" in sys.argv else config["Concurrency"]
    consumer.run(source, stop, concurrency=concurrency, drain_timeout=config["DrainTimeout"] / 1e9)


def main():
    logging.basicConfig(format="%(asctime)s %(levelname)s %(message)s")
    threading.Thread(target=exit_with_the_test, daemon=True).start()
    source = rabbit_source() if config["Endpoint"]["Broker"] == "rabbitmq" else kafka_source()
    if config["ReportFile"]:
        Path(config["ReportFile"]).write_text(json.dumps(vars(new_consumer().replay(source))))
    else:
        run(new_consumer(), source)


main()
