"""Applies a number of messages, with the SDK's consumer or a hand-written loop, for BenchmarkSDKs.

It prints the messages per second, and its peak memory in KiB.
"""

import json
import re
import sys
import threading
import time
from contextlib import closing
from pathlib import Path

import kvonce
import psycopg

config = json.loads(sys.argv[1])
queue, name = config["Queue"], config["Consumer"]
inbox = kvonce.SqlInbox("postgres", name)
kafka_settings = {"bootstrap.servers": config["Addr"], "group.id": name}
rabbit_url = f"amqp://worker:worker@{config['Addr']}"
done = threading.Event()
handled, start, end = 0, 0.0, 0.0


def insert(connection, body):
    global handled, start, end
    connection.execute("INSERT INTO changes (consumer, id) VALUES (%s, %s)", (name, json.loads(body)["id"]))
    handled, end = handled + 1, time.perf_counter()
    start = start or end
    if handled == config["Messages"]:
        done.set()


def run_consumer():
    if config["Broker"] == "kafka":
        from kvonce.kafka import KafkaSource

        source = KafkaSource(kafka_settings, [queue], dead_letter_topic=f"{queue}-dead")
    else:
        from kvonce.rabbitmq import RabbitSource

        source = RabbitSource(rabbit_url, queue, dead_letter_queue=f"{queue}-dead", prefetch=config["Prefetch"])
    kvonce.SqlConsumer(
        inbox,
        lambda: psycopg.connect(config["Database"]),
        key=lambda message: message.headers["business-key"],
        handler=lambda connection, message: insert(connection, message.body),
    ).run(source, done)


def apply(database, key, body):
    with database.transaction():
        inbox.once(database, key, lambda connection: insert(connection, body), body=body)


def kafka_loop(database):
    import confluent_kafka

    # librdkafka commits the stored offsets in the background.
    manual = {"auto.offset.reset": "earliest", "enable.auto.offset.store": False, "auto.commit.interval.ms": 1000}
    with closing(confluent_kafka.Consumer(kafka_settings | manual)) as consumer:
        consumer.subscribe([queue])
        while not done.is_set():
            if (record := consumer.poll(1)) is None:
                continue
            if record.error():
                raise confluent_kafka.KafkaException(record.error())
            apply(database, dict(record.headers())["business-key"], record.value())
            consumer.store_offsets(record)


def rabbit_loop(database):
    import pika

    with pika.BlockingConnection(pika.URLParameters(rabbit_url)) as connection:
        channel = connection.channel()
        channel.basic_qos(prefetch_count=config["Prefetch"])
        for method, properties, body in channel.consume(queue):
            apply(database, properties.headers["business-key"], body)
            channel.basic_ack(method.delivery_tag)
            if done.is_set():
                return


def run_loop():
    with psycopg.connect(config["Database"], autocommit=True) as database:
        (kafka_loop if config["Broker"] == "kafka" else rabbit_loop)(database)


(run_loop if config["HandWritten"] else run_consumer)()
print((handled - 1) / (end - start), re.findall(r"VmHWM:\s*(\d+)", Path("/proc/self/status").read_text())[0])
