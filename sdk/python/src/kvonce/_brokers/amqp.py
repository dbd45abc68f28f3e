"""Blocking calls with timeouts on pika's asynchronous connection, which has its own thread.

pika's blocking connection would miss heartbeats during a handler, and has no timeout for a confirmation.
"""

import itertools
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, InvalidStateError, wait
from contextlib import suppress
from time import monotonic
from typing import Any

import pika

from .._errors import invalid
from .amqp_watchdog import Watchdog

Parameters = str | pika.connection.Parameters | Sequence[str | pika.connection.Parameters]

_TIMEOUT_SECONDS = 15  # below the relay's publish_timeout
_CLOSE_SECONDS = 3.0


class Brokers:
    """The nodes of one broker. A connection goes to the next one that responds."""

    def __init__(self, parameters: Parameters) -> None:
        given = parameters if isinstance(parameters, list | tuple) else [parameters]
        given = [each.strip() if isinstance(each, str) else each for each in given]
        if len(given) > 1 and "" in given:  # pika would take it for localhost.
            raise invalid("the list has an empty URL; check for a stray comma")
        try:
            nodes = [pika.URLParameters(each) if isinstance(each, str) else each for each in given]
        except Exception as error:  # The error may quote the password.
            raise invalid(f"the URL is not a valid amqp:// or amqps:// URL ({type(error).__name__})") from None
        if not nodes or not all(isinstance(each, pika.connection.Parameters) for each in nodes):
            raise invalid("pass a URL or pika's connection parameters, or a list of them")
        self._nodes = itertools.cycle(nodes)
        self._count = len(nodes)

    def connect(self, previous: "Connection | None" = None) -> "Connection":
        # A source has two connections, so the next node in turn could be the one that has just failed.
        while previous and next(self._nodes) is not previous.node:
            pass
        for _ in range(self._count - 1):
            with suppress(Exception):
                return Connection(next(self._nodes))
        return Connection(next(self._nodes))


class Connection:
    def __init__(self, parameters: Any) -> None:
        self.closed: Future[BaseException] = Future()
        self.node = parameters
        self.blocked = False
        opened: Future[Any] = Future()
        self.pika: Any = pika.SelectConnection(parameters, opened.set_result, self._end, self._end)
        self.pika.add_on_connection_blocked_callback(lambda *_: setattr(self, "blocked", True))
        self.pika.add_on_connection_unblocked_callback(lambda *_: setattr(self, "blocked", False))
        threading.Thread(target=self._serve, name="kvonce-amqp", daemon=True).start()
        try:
            _await(opened, self.closed)
        except BaseException:
            self.submit(self.pika.close)
            raise

    def submit(self, call: Callable[[], object], on_error: Callable[[Exception], object] = repr) -> None:
        """Run a call in the connection's thread, unless the connection is closed."""

        def guarded() -> None:
            try:
                call()
            except Exception as error:
                on_error(error)

        if not self.closed.done():
            with suppress(Exception):  # The connection may have closed since the check.
                self.pika.ioloop.add_callback_threadsafe(guarded)

    def close(self) -> None:
        self.submit(self.pika.close)
        wait([self.closed], _CLOSE_SECONDS)

    def abandon(self, error: BaseException) -> None:
        """Fail all requests now, because the node may never respond to the close."""
        self.submit(self.pika.close)
        _finish(self.closed, error)

    def _serve(self) -> None:
        try:
            self.pika.ioloop.start()
        except Exception as error:
            _finish(self.closed, error)
        self.pika.ioloop.close()

    def _end(self, connection: Any, error: BaseException) -> None:
        _finish(self.closed, error)
        connection.ioloop.stop()


class Channel:
    """A channel with one request at a time."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.closed: Future[BaseException] = Future()
        self.pika: Any = None
        self._response: Future[Any] = Future()
        self.request(self._open)

    def request(self, send: Callable[[], object]) -> Any:
        """Call `send` in the connection's thread, and return what is then passed to `respond`."""
        response = self._response = Future()
        self.connection.submit(send, response.set_exception)
        try:
            return _await(response, self.closed, self.connection.closed)
        except TimeoutError:  # A late response would be taken for that of the next request.
            self.close()
            raise

    def call(self, method: str, *args: object, **options: object) -> Any:
        return self.request(lambda: getattr(self.pika, method)(*args, **options, callback=self.respond))

    def respond(self, *values: object) -> None:
        _finish(self._response, values)

    def acknowledge(self, tag: int) -> None:
        self.connection.submit(lambda: self.pika.basic_ack(tag))

    def error(self) -> BaseException | None:
        return next((each.result() for each in (self.closed, self.connection.closed) if each.done()), None)

    def end(self, error: BaseException) -> None:
        _finish(self.closed, error)

    def close(self) -> None:
        def close() -> None:
            # pika would cancel the subscription first. With a single active consumer, the next
            # one would then get later messages before ours are returned.
            if consumers := getattr(self.pika, "_consumers", None):  # A source checks it before it subscribes.
                consumers.clear()
            self.pika.close()

        self.end(ConnectionError("the channel was closed"))
        self.connection.submit(close)

    def _open(self) -> None:
        self.pika = self.connection.pika.channel(on_open_callback=self.respond)
        self.pika.add_on_close_callback(lambda _, error: self.end(error))


class Publisher:
    """Publishes with confirmations. Each message in flight has a channel, so it affects no other one."""

    def __init__(self, brokers: Brokers) -> None:
        self._brokers = brokers
        self._lock = threading.Lock()
        self._connection: Connection | None = None
        self._idle: list[_ConfirmChannel] = []
        self._watchdog = Watchdog()
        self._closed = False

    def publish(self, exchange: str, key: str, body: bytes, properties: Any, *, mandatory: bool = True) -> None:
        connection = self._connect()
        started = monotonic()
        try:
            channel = self._take(connection)
            try:
                returned = channel.publish(exchange, key, body, properties)
            finally:
                self._idle.append(channel)
        except (TimeoutError, ConnectionError):  # A cut-off node without a replica of the queue rejects.
            self._replace_if_silent(connection, key, started)
            raise
        if not returned:
            self._watchdog.confirmed(key, monotonic())
        elif mandatory:
            raise ConnectionError(f"the broker returned the message ({returned}); declare and bind a queue")

    def frame_size(self) -> int:
        return int(self._connect().pika.params.frame_max)

    def close(self) -> None:
        self._closed = True
        if self._connection:
            self._connection.close()

    def _replace_if_silent(self, connection: Connection, key: str, started: float) -> None:
        if connection.blocked or connection.closed.done():  # An alarm blocks publishers on every node.
            return
        if self._watchdog.failed(connection, key, started, monotonic()):
            connection.abandon(ConnectionError("the node confirms nothing, so the connection is replaced"))

    def _take(self, connection: Connection) -> "_ConfirmChannel":
        if connection.blocked:
            raise ConnectionError("the broker blocks publishers; check its memory and disk alarms")
        with suppress(IndexError):
            while (channel := self._idle.pop()).error():
                pass
            return channel
        return _ConfirmChannel(connection)

    def _connect(self) -> Connection:
        if self._closed:
            raise invalid("the publisher is closed")
        if not self._lock.acquire(timeout=_TIMEOUT_SECONDS):
            raise TimeoutError("no connection to the broker; check its address and the network")
        try:
            if self._connection is None or self._connection.closed.done():
                self._connection = self._brokers.connect(self._connection)
            return self._connection
        finally:
            self._lock.release()


class _ConfirmChannel(Channel):
    def __init__(self, connection: Connection) -> None:
        super().__init__(connection)
        self._returned: str | None = None
        connection.submit(lambda: self.pika.add_on_return_callback(self._on_return))
        self.call("confirm_delivery", self.respond)

    def publish(self, exchange: str, key: str, body: bytes, properties: Any) -> str | None:
        """Return the broker's reason if the message has reached no queue."""
        self._returned = None
        # Even a cut-off node confirms an unroutable message, which must not count as progress.
        [frame] = self.request(lambda: self.pika.basic_publish(exchange, key, body, properties, mandatory=True))
        if not isinstance(frame.method, pika.spec.Basic.Ack):
            raise ConnectionError("the broker rejected the message; check the queue's length limit")
        return self._returned  # The return precedes the confirmation.

    def _on_return(self, _channel: Any, method: Any, *_: object) -> None:
        self._returned = method.reply_text or "unroutable"


def _await(response: Future[Any], *ends: Future[BaseException]) -> Any:
    """Wait in steps, because nothing is read while the GIL is held or the process is suspended."""
    for _ in range(_TIMEOUT_SECONDS):
        if wait([response, *ends], 1, FIRST_COMPLETED).done:
            break
    if response.done():
        return response.result()
    for end in ends:
        if end.done():
            raise end.result()
    raise TimeoutError(f"no response from RabbitMQ within {_TIMEOUT_SECONDS} s; check the queue and the alarms")


def _finish(future: Future[Any], value: object) -> None:
    with suppress(InvalidStateError):
        future.set_result(value)
