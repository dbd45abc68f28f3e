"""Publishes events to an HTTP service, and parks old reminders. See docs/sql/python.md."""

import os
import signal
import threading

import httpx
import kvonce
import psycopg
from accounts import outbox

http = httpx.Client(base_url=os.environ["STATEMENTS_URL"], timeout=10)


def publish(event):
    headers = httpx.Headers(event.all_headers, encoding="utf-8")  # includes Idempotency-Key
    http.post(event.topic, content=event.body, headers=headers).raise_for_status()


def publish_or_park(event):
    try:
        return publish(event)
    except Exception as error:
        attempt = kvonce.OutboxAttempt.current()
        if event.topic == "reminders" and attempt.age > 24 * 3600 and attempt.number >= 3:
            raise kvonce.GiveUp(repr(error)) from error
        raise


stop = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stop.set())
outbox.relay(psycopg.connect, publish_or_park, stop, destination="statements service")
