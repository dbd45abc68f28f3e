"""Serves moto's SQS API on a loopback port, with corrections for concurrent consumers.

moto's queues are not thread-safe: a deletion can discard a concurrently sent message. Its FIFO
queues also reorder a group during a long poll or after a visibility timeout, and interleave groups
in a response. Each of these would make a correct consumer fail the conformance suite.
"""

import functools
import logging
import secrets
import sys
import threading
import time

from moto.core.utils import unix_time_millis
from moto.server import create_backend_app
from moto.sqs import models
from werkzeug.serving import run_simple

POLL_INTERVAL = 0.1

app = create_backend_app("sqs")
lock = threading.Condition()
receive = models.SQSBackend.receive_message
send = models.SQSBackend.send_message


def serialized_app(environ, start_response):
    with lock:
        return app(environ, start_response)


def gather_groups(queue):
    """SQS returns as many messages of one FIFO group as possible before it adds another group."""
    ranks = {}
    queue._messages.sort(key=lambda message: ranks.setdefault(message.group_id, len(ranks)))


def short_poll(backend, name, count, *args):
    """Blocks exactly the groups with hidden messages, and stops the clock so that none expires during the scan."""
    now = unix_time_millis()
    models.unix_time_millis = lambda: now
    try:
        queue = backend.get_queue(name)
        if queue.fifo_queue:
            gather_groups(queue)
        # A late heartbeat hides a message again, which must also block its group again.
        queue._pending_messages = {message for message in queue._messages if message.visible_at >= now}
        return receive(backend, name, count, 0, *args)
    finally:
        models.unix_time_millis = unix_time_millis


def long_poll(backend, name, count, wait, *args):
    deadline = time.monotonic() + wait
    while True:
        messages = short_poll(backend, name, count, *args)
        if messages or time.monotonic() >= deadline:
            return messages
        lock.wait(POLL_INTERVAL)


def send_without_counting(backend, name, *args, **options):
    """A FIFO send reads the queue's attributes, and those with counts would scan the whole queue."""
    queue = backend.get_queue(name)
    queue.BASE_ATTRIBUTES = [a for a in queue.BASE_ATTRIBUTES if not a.startswith("ApproximateNumberOf")]
    try:
        return send(backend, name, *args, **options)
    finally:
        del queue.BASE_ATTRIBUTES


models.SQSBackend.receive_message = long_poll
# The emulator is the bottleneck of the suite, and these changes only save CPU time.
models.SQSBackend.send_message = send_without_counting
models.camelcase_to_underscores = functools.cache(models.camelcase_to_underscores)
models.generate_receipt_handle = lambda: secrets.token_hex(92)
models.SQSBackend.is_message_valid_based_on_retention_period = lambda *_: True
logging.getLogger("werkzeug").setLevel(logging.WARNING)

run_simple("127.0.0.1", int(sys.argv[1]), serialized_app, threaded=True)
