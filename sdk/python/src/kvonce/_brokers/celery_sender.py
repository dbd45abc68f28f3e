"""The connection on which a process publishes the retries and dead letters of its Celery tasks.

Celery's pool would wait without limit, and could take a late confirmation for the next message's.
"""

import os
import threading
from collections.abc import Callable
from functools import cache
from time import monotonic
from typing import Any

from .._consumer_message import causes

TIMEOUT = 10.0
_ALARM_PATIENCE = 30.0
_MAX_ALARM_PATIENCE = 600.0
_TIMEOUTS = ("TimeoutError", "SoftTimeLimitExceeded")  # by name, because Redis has its own class


class NoResponseError(Exception):
    """The broker may still store the message later."""


def new_connection(app: Any, **options: object) -> Any:
    for_redis = {"socket_timeout": TIMEOUT, "socket_connect_timeout": TIMEOUT}
    options = {**for_redis, **app.conf.broker_transport_options, **options, "confirm_publish": True}
    return app.connection_for_write(transport_options=options)


def open_connection(connection: Any) -> Any:
    """Try each address. Kombu would stop after one that does not respond."""
    connection.ensure_connection(max_retries=max(len(connection.alt) - 1, 0))
    if connection.transport.driver_name == "py-amqp":
        # Set the timeout on the socket, because py-amqp's option read_timeout has no effect with
        # TLS.
        connection.connection.sock.settimeout(TIMEOUT)
    return connection


def send(app: Any, publish: Callable[[Any], object]) -> Any:
    """Call `publish` with a connection that waits for confirmations, and return its result."""
    return _sender(app, os.getpid()).send(publish)


class _Alarm:
    """A new connection would be blocked too, and hold another copy. But a frozen node never ends its alarm."""

    def __init__(self) -> None:
        self.patience = _ALARM_PATIENCE
        self.deadline = 0.0

    def begin(self, _reason: str) -> None:
        self.deadline = monotonic() + self.patience
        self.patience = min(2 * self.patience, _MAX_ALARM_PATIENCE)

    def end(self) -> None:
        self.deadline = 0.0


class _Sender:
    def __init__(self, app: Any) -> None:
        self._lock = threading.Lock()
        self._alarm = alarm = _Alarm()
        self._connection = new_connection(app, on_blocked=alarm.begin, on_unblocked=alarm.end)

    def send(self, publish: Callable[[Any], object]) -> object:
        if not self._lock.acquire(timeout=TIMEOUT):
            raise NoResponseError("the broker has not responded to the earlier tasks in time")
        try:
            return self._send(publish)
        finally:
            self._lock.release()

    def _send(self, publish: Callable[[Any], object]) -> object:
        if self._connection.connected:
            try:
                return self._attempt(publish)
            except Exception as error:  # The broker may have closed the connection while it was idle.
                is_lost = any(isinstance(each, self._connection.connection_errors) for each in causes(error))
                if isinstance(error, NoResponseError) or not is_lost:
                    raise
        return self._attempt(publish)

    def _attempt(self, publish: Callable[[Any], object]) -> object:
        try:
            if self._alarm.deadline:
                self._connection.drain_events(timeout=TIMEOUT)
                self._disconnect()
            result = publish(open_connection(self._connection))
        except BaseException as error:
            timed_out = any(type(each).__name__ in _TIMEOUTS for each in causes(error))
            if timed_out and monotonic() < self._alarm.deadline:
                raise NoResponseError("the broker blocks publishers; check its memory and disk alarms") from error
            self._disconnect()
            if timed_out and isinstance(error, Exception):
                self._connection.maybe_switch_next()
                raise NoResponseError("the broker has not responded in time") from error
            raise
        self._alarm.patience = _ALARM_PATIENCE
        return result

    def _disconnect(self) -> None:
        self._connection.collect()  # Closing it would wait for a response.
        self._alarm.end()


@cache
def _sender(app: Any, _process_id: int) -> _Sender:
    return _Sender(app)
