"""The failover test's relay and worker in Python. With the argument "celery", the worker is Celery's."""

import dataclasses
import logging
import os
import sys
import threading
from functools import partial

import kvonce
import psycopg
from kvonce.kafka import KafkaPublisher, KafkaSource
from kvonce.rabbitmq import RabbitPublisher, RabbitSource

QUEUE, ADDRESSES = os.environ["FAILOVER_QUEUE"], os.environ["FAILOVER_ADDRESSES"]
URLS = ADDRESSES.split(",")
DEAD_LETTERS = f"{QUEUE}-dead"
ON_KAFKA, WITH_CELERY = os.environ["FAILOVER_BROKER"] == "kafka", "celery" in sys.argv

connect = partial(psycopg.connect, os.environ["FAILOVER_DATABASE"])


def as_task(event: kvonce.OutboxEvent) -> kvonce.OutboxEvent:
    """Use version 2 of Celery's message protocol."""
    headers = {"Content-Type": "application/json", "task": "credit", "id": event.key}
    return dataclasses.replace(event, headers=headers, body=b"[[%s], {}, {}]" % event.body)


def relay() -> None:
    publish = KafkaPublisher({"bootstrap.servers": ADDRESSES}) if ON_KAFKA else RabbitPublisher(URLS, "")
    outbox = kvonce.SqlOutbox("postgres", "transfers")
    outbox.relay(connect, (lambda event: publish(as_task(event))) if WITH_CELERY else publish)


def credit(connection: psycopg.Connection, message: kvonce.BrokerMessage) -> None:
    connection.execute("CALL credit(%s)", (message.body.decode(),))


def run_celery(consumer: kvonce.SqlConsumer) -> None:
    from celery import Celery
    from kvonce.celery import consumer_task

    app = Celery(broker=";".join(URLS), broker_transport_options={"confirm_publish": True})
    app.conf.update(task_default_queue=QUEUE, task_default_queue_type="quorum", task_default_exchange_type="topic")
    # The queues for remote control and gossip are not replicated, and the worker would wait for their node.
    app.conf.update(broker_heartbeat=30, worker_enable_remote_control=False)
    app.conf.worker_proc_alive_timeout = 120  # for a busy machine
    consumer_task(app, consumer, name="credit", argument="transfer", dead_letter_queue=DEAD_LETTERS)
    app.worker_main(["worker", "--concurrency=1", "--without-gossip", "--without-mingle", "--without-heartbeat"])


def work() -> None:
    inbox = kvonce.SqlInbox("postgres", "credit")
    consumer = kvonce.SqlConsumer(inbox, connect, key=lambda message: message.json()["Cents"], handler=credit)
    if WITH_CELERY:
        run_celery(consumer)
    elif ON_KAFKA:
        config = {"bootstrap.servers": ADDRESSES, "group.id": QUEUE}
        consumer.run(KafkaSource(config, [QUEUE], dead_letter_topic=DEAD_LETTERS))
    else:
        consumer.run(RabbitSource(URLS, QUEUE, dead_letter_queue=DEAD_LETTERS, max_redeliveries=None))


def exit_with_the_test() -> None:
    os.read(sys.stdin.fileno(), 1)
    os._exit(1)


logging.basicConfig(format="%(asctime)s %(levelname)s %(name)s %(message)s")
threading.Thread(target=exit_with_the_test, daemon=True).start()
{"relay": relay, "worker": work}[os.environ["FAILOVER_ROLE"]]()
