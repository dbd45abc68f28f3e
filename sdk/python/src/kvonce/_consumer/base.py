"""The decisions about a message that do not depend on the store or the broker."""

import asyncio
import inspect
import logging
import random
import threading
import time
import uuid
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from dataclasses import replace
from typing import Any, TypedDict, TypeVar

from .._consumer_message import BrokerMessage, Decision, dead_letter, describe_error
from .._consumer_replay import ReplayReport
from .._encoding import Data, Duration, to_bytes, to_integer, to_seconds
from .._errors import GiveUp, InvalidArgumentError, KvonceError, RetryLater, invalid, is_retry_later
from .._fingerprint import RawFingerprint
from .._inbox.handler import check_finished, check_function
from .._key_check import require_identifying
from .._nesting import Nesting
from .._sql.session import complete
from .._sql.write_guard import is_refused
from .job import History, Job
from .loop import Loop, Source, Throttle
from .replay import Replay

T = TypeVar("T")
KeyFunction = Callable[[BrokerMessage], Data | int | uuid.UUID | None]

_log = logging.getLogger("kvonce")
_random = random.SystemRandom()

_MAX_KEY_BYTES = 4096
_MAX_HISTORIES = 10_000
_WAIT_BACKOFF = (0.05, 5.0)
_QUIET_WAITS = 3  # A short wait for another worker is normal.
_STALE_WARNING_SECONDS = 3600


class ConsumerOptions(TypedDict, total=False):
    """The options of both consumers.

    Attributes:
        max_attempts: Dead-letters a message after this many failures. The default is 20, and 0 is no limit.
        backoff: The first and the longest delay after a failure. The default is 1 s and 60 s.
        fingerprint: Returns data to compare instead of the body.
        observer: Receives every message with the decision about its attempt, for metrics.
    """

    max_attempts: int
    backoff: tuple[Duration, Duration]
    fingerprint: Callable[[BrokerMessage], Data]
    observer: Callable[[BrokerMessage, Decision], object]


class Consumer(ABC):
    """What `SqlConsumer` and `ClusterConsumer` have in common. Threads can share a consumer."""

    def __init__(
        self, name: bytes, key: KeyFunction, handler: Callable[..., object], options: ConsumerOptions, is_async: bool
    ) -> None:
        for option in options.keys() - ConsumerOptions.__annotations__.keys():
            raise TypeError(f"{type(self).__name__}() got an unexpected keyword argument {option!r}")
        check_extractor("key", key)
        if "fingerprint" in options:
            check_extractor("fingerprint", options["fingerprint"])
        _check_arguments("handler", handler, "its connection or attempt", "the message")
        check_function(handler, allow_async=is_async)
        first, longest = options.get("backoff", (1, 60))
        self.name = name.decode(errors="replace")
        self._key = key
        self._handler = handler
        self._options = options
        self._is_async = is_async
        self._max_attempts = to_integer("max_attempts", options.get("max_attempts", 20), 0)
        self._backoff = to_seconds("backoff", first), to_seconds("backoff", longest)
        self._histories: dict[bytes, History] = {}
        self._running: dict[int, Job] = {}
        self._warnings = Throttle()
        self._applied = 0
        self._stale = 0
        self._stale_reported = 0
        self._stale_due = 0.0

    def run(
        self, source: Source, stop: threading.Event | None = None, *, concurrency: int = 1, drain_timeout: Duration = 20
    ) -> None:
        """Consume until `stop` is set, or without it until SIGTERM or SIGINT. Raise configuration errors.

        Args:
            concurrency: The number of handlers that run at once, in threads.
            drain_timeout: How long a stop waits for the running handlers.
        """
        if self._is_async:
            raise invalid("run needs a blocking handler; call attempt_async from an asyncio framework instead")
        self._check_concurrency(to_integer("concurrency", concurrency, 1, 1000))
        drain_seconds = to_seconds("drain_timeout", drain_timeout, allow_zero=True)
        try:
            Loop(self, concurrency).run(source, stop, drain_seconds)
        finally:
            self.close()

    def attempt(self, message: BrokerMessage) -> Decision:
        """Attempt a message once, for a framework that owns the loop. Raise only configuration errors."""
        return self._block(self._attempt_and_log, message)

    async def attempt_async(self, message: BrokerMessage) -> Decision:
        """Like `attempt`, for asyncio. A blocking handler runs in a thread."""
        return await self._await(self._attempt_and_log, message)

    def readmit(self, message: BrokerMessage) -> None:
        """Let a rejected message run again. Any other message is unaffected."""
        self._block(self._readmit_if_valid, message)

    async def readmit_async(self, message: BrokerMessage) -> None:
        """Like `readmit`, for asyncio."""
        await self._await(self._readmit_if_valid, message)

    def replay(self, source: Source, *, readmit: bool = False, unlabeled: bool = False) -> ReplayReport:
        """Run the source's dead letters through the handler. It is safe to interrupt and to repeat.

        Args:
            readmit: Also run the messages that gave up or exhausted their attempts.
            unlabeled: Also run the dead letters that name no consumer.
        """
        return self._block(Replay(self, readmit, unlabeled).run, source)

    async def replay_async(self, source: Source, *, readmit: bool = False, unlabeled: bool = False) -> ReplayReport:
        """Like `replay`, for asyncio."""
        return await self._await(Replay(self, readmit, unlabeled).run, source)

    def close(self) -> None:
        """Close the idle database connections, as `run` does when it ends. The consumer remains usable."""
        self._block(self._release, None)

    async def close_async(self) -> None:
        """Like `close`, for asyncio."""
        await self._await(self._release, None)

    def _block(self, work: Callable[[Any], Coroutine[Any, Any, T]], argument: object) -> T:
        """The logic is written once, as coroutines that never suspend with a blocking handler."""
        if self._is_async:
            raise invalid("this consumer uses asyncio; call the method whose name ends in _async")
        return complete(work(argument))

    async def _await(self, work: Callable[[Any], Coroutine[Any, Any, T]], argument: object) -> T:
        return await (work(argument) if self._is_async else asyncio.to_thread(self._block, work, argument))

    async def _call(self, function: Callable[..., T], *args: Any) -> T:
        """Run a blocking function without blocking an event loop."""
        return await asyncio.to_thread(function, *args) if self._is_async else function(*args)

    async def _sleep(self, seconds: float) -> None:
        await self._call(time.sleep, seconds)

    async def _readmit_if_valid(self, message: BrokerMessage) -> None:
        try:
            job = self._identify(message)
        except InvalidArgumentError:  # A message without a key has no record.
            return
        await self._readmit(job)

    async def _attempt_and_log(self, message: BrokerMessage) -> Decision:
        decision = await self._attempt(message)
        if decision.needs_dead_letter:
            text = "consumer %r: dead-lettering message %r: %s"
            cause = decision.error and decision.error.__cause__
            _log.error(text, self.name, decision.key, describe_error(decision.error), exc_info=cause)
        elif decision.status == "stale":
            self._log_stale(decision)
        return decision

    def _log_stale(self, decision: Decision) -> None:
        """Warn rarely, because some programs expect stale messages. Tenfold growth shows a burst."""
        self._stale += 1
        if self._stale < 10 * self._stale_reported and time.monotonic() < self._stale_due:
            return
        self._stale_reported, self._stale_due = self._stale, time.monotonic() + _STALE_WARNING_SECONDS
        text = (
            "consumer %r: dropped a stale message, %r (%d so far); this is harmless if newer messages replace "
            "older ones; otherwise reconcile the stale keys (docs/concepts/message-keys.md)"
        )
        _log.warning(text, self.name, decision.key, self._stale)

    async def _attempt(self, message: BrokerMessage) -> Decision:
        try:
            job = self._identify(message)
        except RetryLater as error:  # The key may need a schema registry.
            decision = self._postpone(Decision("waiting", error), History())
        except KvonceError as error:
            decision = dead_letter(self.name, error)
        else:
            decision = await self._attempt_job(job)
        try:
            if observer := self._options.get("observer"):
                observer(message, decision)
        except Exception as error:
            self._warnings.warn("consumer %r: the observer failed: %r", self.name, error)
        return decision

    async def _attempt_job(self, job: Job) -> Decision:
        job.history = self._histories.pop(job.key, None)
        self._running[id(job)], label = job, job.label
        try:
            decision = await self._apply(job)
        finally:
            del self._running[id(job)]
        self._applied += decision.status == "applied"
        if decision.error and decision.needs_dead_letter:
            return dead_letter(self.name, decision.error, label)
        if not decision.retry:
            return Decision(decision.status, decision.error, key=label)
        if len(self._histories) >= _MAX_HISTORIES:  # Other workers have finished most of these messages.
            self._histories.clear()
        history = self._histories[job.key] = job.history or History()
        if job.started:
            history.applied_before = self._applied
        return self._postpone(replace(decision, key=label), history)

    def _postpone(self, decision: Decision, history: History) -> Decision:
        """Log why the message must be retried, and choose its delay."""
        reason = describe_error(decision.error)
        if decision.status == "failed":
            trace = None if history.failures else decision.error
            _log.warning("consumer %r: message %r failed: %s", self.name, decision.key, reason, exc_info=trace)
        elif history.waits >= _QUIET_WAITS or decision.code != "IN_PROGRESS":
            self._warnings.warn("consumer %r: message %r is waiting: %s", self.name, decision.key, reason)
        if _is_failure(decision):
            retries = history.failures
            history.failures += 1
        else:
            retries = history.waits
            history.waits += 1
        return replace(decision, delay=self._delay(decision, retries))

    def _delay(self, decision: Decision, retries: int) -> float:
        """Choose the delay of a message that has already been retried this many times."""
        first, longest = self._backoff if _is_failure(decision) else _WAIT_BACKOFF
        return _random.uniform(0.5, 1) * min(longest, first * 2.0 ** min(retries, 40))

    def _identify(self, message: BrokerMessage) -> Job:
        """Raise a KvonceError if the message can never be applied."""
        if not isinstance(message, BrokerMessage) or not isinstance(message.body, bytes):
            raise TypeError("the message must be a BrokerMessage whose body is bytes")
        try:
            return self._new_job(message)
        except RetryLater:
            raise
        except Exception as error:
            reason = error.message if isinstance(error, KvonceError) else describe_error(error)
            raise invalid(f"cannot identify the message: {reason}") from error

    def _new_job(self, message: BrokerMessage) -> Job:
        key, fingerprint = to_name("key", self._key(message)), self._options.get("fingerprint")
        if fingerprint is None:
            return Job(message, key, None)
        data = fingerprint(message)
        return Job(message, key, data if isinstance(data, RawFingerprint) else to_bytes("the fingerprint", data))

    def _run_handler(self, job: Job, context: object) -> object:
        """Discard the handler's result, which no redelivery reads, so that it need not be storable."""
        work = self._handle(job, context)
        return work if self._is_async else complete(work)

    async def _handle(self, job: Job, context: object) -> None:
        job.started, nesting = True, Nesting()
        try:
            result = self._handler(context, job.message)
            check_finished(await result if self._is_async and inspect.isawaitable(result) else result)
            job.returned = True
        except GiveUp as error:
            job.gave_up = not (nesting.is_nested(error) or is_refused())
            raise
        except asyncio.CancelledError as error:
            # If our own task was not cancelled, this error comes from a task that the handler
            # awaited. Propagating it would end the framework's loop, although no stop was
            # requested.
            if self._is_async and (task := asyncio.current_task()) and not task.cancelling():
                raise RuntimeError("the handler awaited a task that was cancelled") from error
            raise

    def _check_concurrency(self, concurrency: int) -> None:  # noqa: B027
        pass

    async def _release(self, _: object) -> None:  # noqa: B027
        pass

    def _check(self) -> None:  # noqa: B027
        """Raise InvalidArgumentError or AuthError for a wrong configuration, and any other error in an outage."""

    def _clean(self) -> None:  # noqa: B027
        """Delete expired records, if the store needs that."""

    def _may_have_sent(self, decision: Decision) -> bool:
        return False

    @abstractmethod
    async def _apply(self, job: Job) -> Decision: ...

    @abstractmethod
    async def _readmit(self, job: Job) -> None: ...

    @abstractmethod
    async def _can_replay(self, job: Job, age: float) -> bool:
        """Report whether the store would still know if the message was applied `age` seconds ago."""


def _is_failure(decision: Decision) -> bool:
    return decision.status == "failed" or is_retry_later(decision.error)


def to_name(kind: str, key: object) -> bytes:
    if isinstance(key, int | uuid.UUID) and not isinstance(key, bool):
        key = str(key)
    if key is None:
        raise invalid(f"it has no {kind}")
    data = key.encode(errors="surrogateescape") if isinstance(key, str) else to_bytes(f"the {kind}", key)
    if not 1 <= len(data) <= _MAX_KEY_BYTES:
        raise invalid(f"its {kind} has {len(data)} bytes, but must have 1 to {_MAX_KEY_BYTES}")
    require_identifying(kind, data)
    return data


def check_extractor(name: str, function: object) -> None:
    _check_arguments(name, function, "the message")
    if inspect.iscoroutinefunction(function):
        raise invalid(f"{name} must not be a coroutine function")


def _check_arguments(name: str, function: object, *arguments: str) -> None:
    """Reject a function that would fail for every message."""
    problem = f"{name} must be a function that takes {' and '.join(arguments)}"
    if not callable(function):
        raise invalid(problem)
    try:
        inspect.signature(function, follow_wrapped=False).bind(*arguments)
    except ValueError:  # some built-in functions have no signature
        pass
    except TypeError as error:
        raise invalid(f"{problem}: {error}") from None
