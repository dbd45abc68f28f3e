"""Runs a source's messages through a consumer, in order within each lane."""

import heapq
import itertools
import logging
import random
import signal
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Protocol

from .._consumer_message import BrokerMessage, Decision, describe_error
from .._errors import AuthError, InvalidArgumentError, invalid
from .job import Job
from .replay import LetterSource

_log = logging.getLogger("kvonce")

_WARN_SECONDS = 30.0
_CLEAN_SECONDS = 60.0
_COPY_SECONDS = 5.0  # how long a stop continues to copy dead letters
_CLOSE_SECONDS = 10.0
_MAX_COPY_DELAY = 10.0


class Source(LetterSource, Protocol):
    """A `KafkaSource` or a `RabbitSource`."""

    def _receive(self, loop: "Loop") -> None:
        """Add deliveries until `loop.closing` is set. Raise only errors that a retry would repeat."""


class _Consumer(Protocol):
    """What a loop needs of `Consumer`."""

    name: str
    _running: dict[int, Job]

    def attempt(self, message: BrokerMessage) -> Decision: ...
    def _check(self) -> None: ...
    def _clean(self) -> None: ...


@dataclass
class Delivery:
    message: BrokerMessage
    acknowledge: Callable[[], None]
    copy: Callable[[Mapping[str, str]], None]  # returns once the broker has confirmed the dead letter
    rejection: Decision | None = None
    failed_copies: int = 0


@dataclass(eq=False)
class Lane:
    """The deliveries of a partition or subscription. Set `lost` when the broker takes them back."""

    deliveries: deque[Delivery] = field(default_factory=deque)
    size: int = 0  # of the bodies
    lost: bool = False


class Throttle:
    """Logs each kind of warning at most twice a minute."""

    def __init__(self) -> None:
        self._due: dict[str, float] = {}

    def warn(self, text: str, *args: object) -> None:
        if (now := time.monotonic()) >= self._due.get(text, now):
            self._due[text] = now + _WARN_SECONDS
            _log.warning(text, *args)


class _Schedule:
    """Lanes whose first delivery needs a thread. A lane that waits for a retry occupies none."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._lanes: list[tuple[float, int, Lane]] = []
        self._sequence = itertools.count()
        self._end: float | None = None

    def put(self, lane: Lane, delay: float) -> None:
        with self._changed:
            heapq.heappush(self._lanes, (time.monotonic() + delay, next(self._sequence), lane))
            self._changed.notify()

    def end(self, grace: float) -> None:
        """After `grace` seconds, or when no lane is due, `take` returns None."""
        with self._changed:
            self._end = time.monotonic() + grace
            self._changed.notify_all()

    def take(self) -> Lane | None:
        with self._changed:
            while self._end is None or time.monotonic() < self._end:
                delay = self._lanes[0][0] - time.monotonic() if self._lanes else None
                if delay is not None and delay <= 0:
                    return heapq.heappop(self._lanes)[2]
                if self._end is not None:
                    break
                self._changed.wait(delay)
        return None


class Loop:
    """One call of `Consumer.run`. Its threads are daemons, because a handler cannot be interrupted."""

    def __init__(self, consumer: _Consumer, concurrency: int) -> None:
        self.name = consumer.name
        self.concurrency = concurrency
        self.closing = threading.Event()
        self.warnings = Throttle()
        self._consumer = consumer
        self._lock = threading.Lock()  # guards the lanes
        self._attempts = _Schedule()
        self._copies = _Schedule()  # has its own thread, so that a blocked broker stops no other lane
        self._errors: list[BaseException] = []
        self._stopping = False
        self._is_stopped: Callable[[], bool] = lambda: self._stopping

    def add(self, lane: Lane, delivery: Delivery) -> None:
        with self._lock:
            lane.deliveries.append(delivery)
            lane.size += len(delivery.message.body)
            if len(lane.deliveries) == 1:
                self._schedule(lane)

    def run(self, source: Source, stop: threading.Event | None, drain_seconds: float) -> None:
        if not hasattr(source, "_receive"):
            raise invalid(f"source must be a KafkaSource or a RabbitSource, not {type(source).__name__}")
        with self._stopped_by(stop):
            receiver = self._start("source", self._receive, source)
            copier = self._start("dead-letters", self._serve, self._copies, self._copy)
            handlers = [
                self._start("handler", self._serve, self._attempts, self._handle) for _ in range(self.concurrency)
            ]
            self._start("cleanup", self._keep_clean)
            try:
                while not self._is_stopped() and not self._errors:
                    time.sleep(0.05)
                    self._warn_of_slow_attempts()
            finally:
                self._attempts.end(0)
                if not _join(handlers, drain_seconds):
                    _log.warning("consumer %r: stopping although a handler is still running", self.name)
                self._copies.end(_COPY_SECONDS)
                _join([copier], _COPY_SECONDS)
                self.closing.set()
                if not _join([receiver], _CLOSE_SECONDS):
                    _log.warning("consumer %r: stopping although the broker has not responded", self.name)
        if self._errors:
            raise self._errors[0]

    @contextmanager
    def _stopped_by(self, stop: threading.Event | None) -> Iterator[None]:
        if stop is not None:
            self._is_stopped = stop.is_set
            yield
            return
        if threading.current_thread() is not threading.main_thread():
            raise invalid("only the main thread receives signals; pass a threading.Event as stop")

        def on_signal(*_: object) -> None:
            self._stopping = True

        previous = {number: signal.signal(number, on_signal) for number in (signal.SIGTERM, signal.SIGINT)}
        try:
            yield
        finally:
            for number, handler in previous.items():
                signal.signal(number, handler)

    def _start(self, name: str, function: Callable[..., None], *args: object) -> threading.Thread:
        def guarded() -> None:
            try:
                function(*args)
            except BaseException as error:
                self._errors.append(error)

        thread = threading.Thread(target=guarded, name=f"kvonce-{name}", daemon=True)
        thread.start()
        return thread

    def _receive(self, source: Source) -> None:
        """Check the store first, because each start that fails would count as a delivery of many messages."""
        while not self.closing.is_set():
            try:
                self._consumer._check()
            except (InvalidArgumentError, AuthError):
                raise
            except Exception as error:
                self.warnings.warn("consumer %r: waiting for the inbox: %s", self.name, describe_error(error))
                self.closing.wait(1)
            else:
                source._receive(self)

    def _serve(self, schedule: _Schedule, step: Callable[[Lane, Delivery], None]) -> None:
        while lane := schedule.take():
            if not lane.lost:
                step(lane, lane.deliveries[0])

    def _handle(self, lane: Lane, delivery: Delivery) -> None:
        if self._is_stopped():
            return
        decision = self._consumer.attempt(delivery.message)
        if decision.needs_dead_letter:
            delivery.rejection = decision
        if decision.retry or decision.needs_dead_letter:
            self._schedule(lane, decision.delay)
        else:
            self._acknowledge(lane, delivery)

    def _copy(self, lane: Lane, delivery: Delivery) -> None:
        assert delivery.rejection
        try:
            delivery.copy(delivery.rejection.headers)
        except Exception as error:
            text = "consumer %r: cannot publish the dead letter of message %r, so it is kept: %s"
            self.warnings.warn(text, self.name, delivery.rejection.key, describe_error(error))
            delivery.failed_copies += 1
            self._schedule(lane, min(_MAX_COPY_DELAY, 0.1 * 2 ** min(delivery.failed_copies, 10)))
        else:
            self._acknowledge(lane, delivery)

    def _acknowledge(self, lane: Lane, delivery: Delivery) -> None:
        with self._lock:
            lane.deliveries.popleft()
            lane.size -= len(delivery.message.body)
            delivery.acknowledge()  # The lock keeps a lane's acknowledgments in order.
            if lane.deliveries:
                self._schedule(lane)

    def _schedule(self, lane: Lane, delay: float = 0) -> None:
        (self._copies if lane.deliveries[0].rejection else self._attempts).put(lane, delay)

    def _warn_of_slow_attempts(self) -> None:
        for job in list(self._consumer._running.values()):
            if (seconds := time.monotonic() - job.since) > _WARN_SECONDS:
                text = "consumer %r: the attempt at message %r has not finished after %.0f s"
                self.warnings.warn(text, self.name, job.label, seconds)

    def _keep_clean(self) -> None:
        while not self.closing.wait(_CLEAN_SECONDS * random.uniform(0.5, 1.5)):
            try:
                self._consumer._clean()
            except Exception as error:
                self.warnings.warn("consumer %r: cannot delete expired rows: %s", self.name, describe_error(error))


def _join(threads: list[threading.Thread], seconds: float) -> bool:
    deadline = time.monotonic() + seconds
    for thread in threads:
        thread.join(max(0, deadline - time.monotonic()))
    return not any(thread.is_alive() for thread in threads)
