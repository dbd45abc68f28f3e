"""Runs tasks in this process, against a broker whose nodes stop responding."""

import os
import socket
import struct
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from unittest.mock import Mock
from urllib.parse import urlsplit

import celery
import kombu
import kvonce
import pytest
from celery.exceptions import Retry, SoftTimeLimitExceeded
from celery_cases import DEAD, REJECTED, SETTINGS, deliver, eventually, take
from celery_debits import consumer
from kvonce.celery import DeadTaskError, consumer_task

URL = urlsplit(os.environ["CELERY_BROKER_URL"])
BLOCKED = struct.pack(">BHIHHBB", 1, 0, 5, 10, 60, 0, 0xCE)  # AMQP's connection.blocked
FAULTS = ["silence", "alarm"] if URL.scheme == "amqp" else ["silence"]


class Node:
    """A proxy that passes requests only while it is awake."""

    def __init__(self):
        self.clients, self.awake = [], threading.Event()
        self.awake.set()
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.url = URL.geturl().replace(f":{URL.port}", f":{self.listener.getsockname()[1]}")
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        with suppress(OSError):
            while True:
                client, server = self.listener.accept()[0], socket.create_connection((URL.hostname, URL.port))
                self.clients.append(client)
                for pair in (client, server), (server, client):
                    threading.Thread(target=self.copy, args=pair, daemon=True).start()

    def copy(self, source, target):
        with suppress(OSError):
            while (data := source.recv(65536)) and self.awake.wait():
                target.sendall(data)

    def freeze(self, fault):
        self.awake.clear()
        if fault == "alarm":
            self.clients[-1].sendall(BLOCKED)

    def disconnect(self):
        for client in self.clients:
            with suppress(OSError):
                client.shutdown(socket.SHUT_RDWR)


@pytest.fixture
def node(monkeypatch):
    monkeypatch.setattr("kvonce._brokers.celery_sender.TIMEOUT", 3)
    monkeypatch.setattr("kvonce.celery.sleep", Mock())
    monkeypatch.setattr(consumer, "_handler", Mock(side_effect=kvonce.RetryLater()))
    take(DEAD)
    take(REJECTED)
    node = Node()
    yield node
    node.listener.shutdown(socket.SHUT_RDWR)
    node.disconnect()


def new_task(*urls):
    options = {"broker_write_url": ";".join(urls), "broker_transport_options": {"confirm_publish": True}}
    app = celery.Celery(set_as_current=False, task_routes={"*": {"queue": REJECTED}})
    app.conf.update(broker_connection_timeout=3, **options)
    return consumer_task(app, consumer, name="silent", ignore_result=True, **SETTINGS)


def start(task, key):
    return ThreadPoolExecutor().submit(deliver, task, {"id": key})


def outcome(task, key):
    return type(start(task, key).exception(timeout=60))


def test_a_first_retry_skips_a_silent_node(node):
    node.awake.clear()
    assert outcome(new_task(node.url, URL.geturl()), "skips") is Retry


def test_a_task_is_retried_if_its_dead_letter_is_not_confirmed(node):
    task = new_task(node.url, URL.geturl())
    assert outcome(task, "first") is Retry
    node.awake.clear()
    assert outcome(task, None) is Retry
    eventually(lambda: outcome(task, None) is DeadTaskError)
    assert take(DEAD)


def test_a_retry_replaces_a_connection_that_the_broker_has_closed(node):
    task = new_task(node.url, URL.geturl())
    assert outcome(task, "first") is Retry
    node.disconnect()
    node.clients.clear()
    assert outcome(task, "second") is Retry
    assert node.clients, "the other address may be a standby without workers"


def test_a_long_backoff_returns_to_the_broker_after_a_timeout(node, monkeypatch):
    monkeypatch.setattr(consumer, "_delay", Mock(return_value=600))
    task = new_task(node.url, URL.geturl())
    assert outcome(task, "first") is Retry
    node.awake.clear()
    assert start(task, "patient").exception(timeout=60).when < 600
    assert consumer._handler.call_count == 2


@pytest.mark.parametrize("fault", FAULTS)
def test_a_task_stays_in_the_worker_while_nothing_is_confirmed(node, caplog, fault):
    task = new_task(node.url)
    assert outcome(task, "first") is Retry
    node.freeze(fault)
    connections = len(node.clients)
    caplog.clear()
    running = start(task, celery.uuid())
    eventually(lambda: caplog.text.count("stays in this worker") >= 2)
    consumer._handler.side_effect = None
    assert running.exception(timeout=60) is None
    assert (len(node.clients) == connections) == ("alarms" in caplog.text) == (fault == "alarm")

    consumer._handler.side_effect = kvonce.RetryLater()
    node.awake.set()
    assert outcome(task, "last") is Retry


@pytest.mark.parametrize("fault", FAULTS)
def test_a_retry_leaves_a_node_that_stays_frozen(node, monkeypatch, fault):
    monkeypatch.setattr("kvonce._brokers.celery_sender._ALARM_PATIENCE", 1)
    task = new_task(node.url, URL.geturl())
    assert outcome(task, "first") is Retry
    node.freeze(fault)
    assert outcome(task, "moves") is Retry
    assert {"id": "moves"} in [message.payload[0][0] for message in take(REJECTED)]


def test_a_soft_time_limit_does_not_requeue_an_unconfirmed_task(node, monkeypatch):
    monkeypatch.setattr(kombu.Producer, "publish", Mock(side_effect=[SoftTimeLimitExceeded(), None]))
    monkeypatch.setattr("kvonce.celery.sleep", Mock(side_effect=SoftTimeLimitExceeded))
    task = new_task(node.url)
    task.soft_time_limit = 3
    assert (outcome(task, "limited"), consumer._handler.call_count) == (Retry, 1)


def test_an_eager_retry_needs_no_broker(node):
    consumer._handler.side_effect = [kvonce.RetryLater(), None]
    assert (new_task(node.url).apply([{"id": celery.uuid()}]).state, node.clients) == ("SUCCESS", [])
