"""Connects a consumer to a Celery task, on RabbitMQ or Redis."""

import copy
import json
import logging
from collections.abc import Callable, Generator, Iterator, Mapping
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from inspect import Parameter, Signature
from queue import Empty
from time import sleep
from typing import Any

from celery.exceptions import Ignore, Reject, Retry, SoftTimeLimitExceeded  # type: ignore[import-untyped]
from celery.local import Proxy  # type: ignore[import-untyped]
from celery.states import RETRY, STARTED, SUCCESS  # type: ignore[import-untyped]
from kombu.utils.imports import symbol_by_name

from ._brokers.celery_sender import NoResponseError, new_connection, open_connection, send
from ._consumer.base import Consumer
from ._consumer.replay import Letter, Replay, parse_time
from ._consumer_message import REASON_HEADER, TIMESTAMP_HEADER, BrokerMessage, Decision, as_text, causes, describe_error
from ._consumer_replay import ReplayReport
from ._errors import invalid

__all__ = ["DeadTaskError", "consumer_task", "replay"]

_log = logging.getLogger("kvonce")

_ERROR_DELAY = 5.0
_MAX_PAUSE = 60.0
_MIN_DELAY = 1.0  # With quorum queues, Kombu cannot publish a shorter countdown.
_CHECKS_RESULT = "kvonce_checks_result"
_HELD_SUCCESSES = "kvonce_held_successes"  # A request has this list while its handler runs.
_FIXED_OPTIONS = {
    "acks_late": True,
    "reject_on_worker_lost": True,
    "acks_on_failure_or_timeout": False,  # A hard time limit would drop the task.
    "acks_on_failure": False,  # From Celery 5.7, these two override the option above.
    "acks_on_timeout": False,
    "retry_on_worker_lost": False,  # Celery would acknowledge the task without a confirmed retry.
    "max_retries": None,
    "autoretry_for": (),
}
# Existing programs pass these, so another value causes a warning instead of an error.
_TOLERATED_OPTIONS = ("acks_on_failure", "acks_on_timeout", "retry_on_worker_lost")


class DeadTaskError(Exception):
    """The failure of a task whose dead letter the broker has confirmed."""


def consumer_task(
    app: Any,
    consumer: Consumer,
    *,
    name: str,
    argument: str,
    dead_letter_queue: str,
    dead_letter_queue_arguments: Mapping[str, object] | None = None,
    **options: Any,
) -> Any:
    """Add a task that runs `consumer` for its only argument. `options` are those of `app.task`.

    The body is that argument as JSON, and `message.properties` has the original values. The task's
    result is always None. Its retries wait at least 1 s. An override of `retry()` in a base class
    must raise or return Celery's `Retry`.

    In the handler, `replace()` raises an error, and a SUCCESS from `update_state()` is stored only
    after the commit.

    Celery runs errbacks and failure hooks before a hard `time_limit` kills the handler, so one that
    waits for the handler's row locks freezes the worker. Set a lower `soft_time_limit` on the task
    or the app, because a task cannot see the worker's `--soft-time-limit`.

    If the result cannot be stored, Celery rejects a task that is already finished. Its state stays
    unfinished, and a dead-letter exchange receives a copy.

    Args:
        name: The task's name, such as "tasks.debit".
        argument: The name of the task's parameter, and of the field that holds it in a dead letter.
        dead_letter_queue_arguments: What RabbitMQ declares that queue with, such as `x-queue-type`.
    """
    if not isinstance(consumer, Consumer) or consumer._is_async:
        raise invalid("pass a consumer with a blocking handler")
    if not name or not dead_letter_queue:
        raise invalid("pass a name and a dead_letter_queue")
    for option, fixed in {"bind": True, **_FIXED_OPTIONS}.items():
        if options.get(option) is None:
            options[option] = fixed
        elif options[option] != fixed and option not in _TOLERATED_OPTIONS:
            raise invalid(f"remove {option}, because the consumer decides when a task is retried or acknowledged")
    runner = _Runner(app, consumer, argument, dead_letter_queue, dead_letter_queue_arguments)
    signature = Signature([Parameter(each, Parameter.POSITIONAL_OR_KEYWORD) for each in ("self", argument)])

    def run(*args: Any, **kwargs: Any) -> None:
        runner.run(*signature.bind(*args, **kwargs).args)

    run.__signature__ = signature  # type: ignore[attr-defined]  # Celery checks each call against it.
    request = _request_class(options.pop("Request", None) or (options.get("base") or app.Task).Request)
    backend = _BackendAttribute(options.pop("backend", None))
    options |= {"on_bound": classmethod(_on_bound), "_kvonce_on_bound": options.get("on_bound")}
    options |= {"replace": _replace, "update_state": _update_state}
    return app.task(run, name=name, Request=request, backend=backend, _kvonce=runner, **options)


def replay(task: Any, *, readmit: bool = False, unlabeled: bool = False) -> ReplayReport:
    """Run the task's dead letters through the handler in this process, as `Consumer.replay` does.

    The handler has no `current_task`. On Redis, stop a replay with Ctrl-C. After SIGTERM or a
    crash, its current letter returns only after the `visibility_timeout`.
    """
    if not isinstance(runner := getattr(task, "_kvonce", None), _Runner):
        raise invalid("pass the task that consumer_task returned")
    return runner.consumer._block(Replay(runner.consumer, readmit, unlabeled).run, runner)


def _on_bound(cls: Any, app: Any) -> None:
    """Restore the fixed options after annotations and `on_bound`. An instance's attributes still override them."""
    (cls._kvonce_on_bound or _inherited(cls, cls).on_bound)(app)
    for option, fixed in _FIXED_OPTIONS.items():
        if (value := getattr(cls, option)) != fixed:
            text = "the task %r ignores %s=%r, because its consumer decides when it is retried or acknowledged"
            _log.warning(text, cls.name, option, value)
            setattr(cls, option, fixed)


def _inherited(cls: type, task: Any) -> Any:
    """Return `super()` for the class that `consumer_task` created, of which `cls` may be a subclass."""
    return super(next(each for each in reversed(cls.__mro__) if "_kvonce" in vars(each)), task)


def _replace(task: Any, *args: Any, **kwargs: Any) -> Any:
    """Celery would publish the new task at once, and its success would hide the handler's rollback."""
    if _held_successes(task) is not None:
        raise invalid(
            "a handler cannot call replace(), because the new task would run although the handler's changes are "
            "rolled back; add that task to a chain, or send it through the outbox"
        )
    return _inherited(type(task), task).replace(*args, **kwargs)


def _update_state(task: Any, task_id: str | None = None, state: str | None = None, *args: Any, **kwargs: Any) -> Any:
    """Most backends never change a stored success, so it would outlast the handler's rollback."""
    update = partial(_inherited(type(task), task).update_state, task_id, state, *args, **kwargs)
    held = _held_successes(task)
    if held is None or state != SUCCESS or task_id not in (None, task.request.id):
        return update()
    held.append(update)
    return None


def _held_successes(task: Any) -> list[Callable[[], object]] | None:
    return getattr(task.request, _HELD_SUCCESSES, None)


def _request_class(base: type | str) -> type:
    class Request(symbol_by_name(base)):  # type: ignore[misc]
        def __init__(self, *args: Any, **kwargs: Any) -> None:
            super().__init__(*args, **kwargs)
            self.request_dict.pop(_CHECKS_RESULT, None)  # A retry inherits it as a header.
            if self.task.app.conf.worker_deduplicate_successful_tasks and self.delivery_info["redelivered"]:
                # Celery would drop the task if it cannot read the result, so `_has_succeeded` reads it.
                self.request_dict[_CHECKS_RESULT] = True
                self.delivery_info["redelivered"] = False

        def on_failure(self, exc_info: Any, *args: Any, **kwargs: Any) -> Any:
            """Celery would reject a dead task, and a dead-letter exchange would copy or redeliver it."""
            # The exception is wrapped, with the original in `exc`, unless it comes from another
            # process.
            error = getattr(exc_info.exception, "exc", None) or exc_info.exception
            if isinstance(error, DeadTaskError):
                self.acknowledge()
            elif not isinstance(error, Exception):  # Celery would drop the task after a SystemExit.
                self.reject(requeue=True)
            return super().on_failure(exc_info, *args, **kwargs)

    return Request


def _has_succeeded(backend: Any, request: Any) -> bool:
    if getattr(request, _CHECKS_RESULT, False):
        with suppress(Exception):  # The inbox still detects a duplicate.
            return bool(backend.persistent and backend.get_state(request.id) == SUCCESS)
    return False


class _BackendAttribute:
    """A task's `backend`, which is a `_TolerantBackend` while a worker runs the task."""

    def __init__(self, own: Any) -> None:
        self._own = own

    def __set__(self, task: Any, backend: Any) -> None:
        self._own = backend

    def __get__(self, task: Any, owner: Any) -> Any:
        if task is None:
            return self

        def resolve() -> Any:  # Creating a backend can connect to its database, and fail too.
            return self._own or _inherited(owner, task).backend

        is_bound = task.request_stack is not None  # A base class's `__init__` runs before that.
        return _TolerantBackend(resolve) if is_bound and not task.request.called_directly else resolve()


class _TolerantBackend(Proxy):  # type: ignore[misc]
    """Celery would fail and reject an unfinished task whose state it cannot store."""

    def store_result(self, task_id: str, result: object, state: str, *args: Any, **kwargs: Any) -> Any:
        if state == STARTED and _has_succeeded(self, kwargs.get("request")):
            return None
        with _optional_state(task_id, state) if state == STARTED else nullcontext():
            return self.__getattr__("store_result")(task_id, result, state, *args, **kwargs)

    def mark_as_retry(self, task_id: str, *args: Any, **kwargs: Any) -> Any:
        with _optional_state(task_id, RETRY):
            return self.__getattr__("mark_as_retry")(task_id, *args, **kwargs)


@contextmanager
def _optional_state(task_id: str, state: str) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        _log.warning("the task %s continues, but its state %s is not stored: %s", task_id, state, describe_error(error))


@contextmanager
def _in_handler(request: Any) -> Iterator[list[Callable[[], object]]]:
    """Keep the task's methods from deciding its outcome before the handler's changes commit."""
    was_direct = request.called_directly
    request.called_directly = True  # In a direct call, `retry()` only raises, and publishes no second copy.
    held_successes: list[Callable[[], object]] = []
    setattr(request, _HELD_SUCCESSES, held_successes)
    try:
        yield held_successes
    finally:
        request.called_directly = was_direct
        setattr(request, _HELD_SUCCESSES, None)


@dataclass
class _Runner:
    app: Any
    consumer: Consumer
    argument: str
    dead_letter_queue: str
    queue_arguments: Mapping[str, object] | None

    def run(self, task: Any, value: object) -> None:
        if not task.request.called_directly and _has_succeeded(task.backend, task.request):
            raise Ignore  # Its callbacks and its chain must not run again.
        while (decision := self._decide(task, value)).retry:
            if decision.error and task.request.called_directly:
                raise decision.error  # Celery would report a retry, but publish none.
            # Other processes may have made the earlier attempts.
            self._retry(task, max(_MIN_DELAY, decision.delay, self.consumer._delay(decision, task.request.retries)))
        if decision.needs_dead_letter:
            raise DeadTaskError(decision.headers[REASON_HEADER])

    def _decide(self, task: Any, value: object) -> Decision:
        try:
            decision = self._attempt(task.request, value)
            if decision.needs_dead_letter:
                send(task.app, partial(self._put_dead_letter, task, value, decision))
        except Exception as error:
            _log.error("consumer %r: the task %r is blocked: %s", self.consumer.name, task.name, describe_error(error))
            return Decision("waiting", error, _ERROR_DELAY)
        return decision

    def _attempt(self, request: Any, value: object) -> Decision:
        with _in_handler(request) as held_successes:
            decision = self.consumer.attempt(_to_message(value))
        if decision.status == "applied":
            for store_success in held_successes:
                with _optional_state(request.id, SUCCESS):
                    store_success()
        return decision

    def _retry(self, task: Any, delay: float) -> None:
        """Raise `Retry` or `Reject`, or return when the next attempt is due in this worker."""
        try:
            self._publish_retry(task, delay)
        except Retry:
            raise
        except Exception as error:  # Celery would drop a task whose retry it cannot publish.
            text = "consumer %r: cannot publish a retry of the task %r, so it will be requeued: %s"
            _log.error(text, self.consumer.name, task.name, describe_error(error))
            with suppress(SoftTimeLimitExceeded):
                sleep(_ERROR_DELAY)  # A requeued task returns at once, and counts toward a delivery limit.
            raise Reject(describe_error(error), requeue=True) from error

    def _publish_retry(self, task: Any, delay: float) -> None:
        def retry(connection: Any) -> Any:
            try:  # With throw=False, an override that returns nothing would look like a failure.
                return task.retry(countdown=max(delay, _MIN_DELAY), connection=connection, retry=False)
            except Exception as error:  # An override may wrap the Retry, which is already published.
                if published := next((each for each in causes(error) if isinstance(each, Retry)), None):
                    return published
                raise

        if task.request.is_eager or task.request.called_directly:
            raise retry(None)
        pause = _ERROR_DELAY
        # A soft time limit expires only once, so another attempt in this call could hang.
        while delay > 0 or _has_soft_limit(task):
            try:
                raise send(task.app, retry)
            except NoResponseError as error:  # Requeuing it throughout an alarm would reach a delivery limit.
                text = "consumer %r: the task %r stays in this worker, because its retry is not confirmed: %s"
                _log.error(text, self.consumer.name, task.name, error)
            with suppress(SoftTimeLimitExceeded):
                sleep(min(delay, pause) if delay > 0 else pause)
            delay, pause = delay - pause, min(2 * pause, _MAX_PAUSE)  # A slow broker may store each copy.

    def _put_dead_letter(self, task: Any, value: object, decision: Decision, connection: Any) -> None:
        headers = {**decision.headers, TIMESTAMP_HEADER: datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")}
        with self._dead_letters(connection) as queue:
            queue.put({self.argument: value}, serializer=task.serializer, headers=headers)

    def _dead_letters(self, connection: Any) -> Any:
        accept = ["json", *self.app.conf.accept_content]
        return connection.SimpleQueue(self.dead_letter_queue, accept=accept, queue_args=self.queue_arguments)

    def _letters(self, consumer: str) -> Generator[Letter, None, None]:
        connection = open_connection(new_connection(self.app))
        with connection, self._dead_letters(connection) as queue, suppress(Empty):
            for _ in range(queue.queue.queue_declare().message_count):  # On Redis, qsize fails for an empty queue.
                yield self._letter(queue, queue.get_nowait())

    def _letter(self, queue: Any, stored: Any) -> Letter:
        try:
            message, is_foreign = _to_message(stored.payload[self.argument]), False
        except Exception:  # Another task, or a dead-letter exchange, shares the queue.
            message, is_foreign = BrokerMessage(b""), True
        labels = {name: as_text(value) for name, value in stored.headers.items()}
        times = [time.timestamp()] if (time := parse_time(labels.get(TIMESTAMP_HEADER))) else []
        return Letter(message, None, labels, times, is_foreign, partial(_settle, queue, stored))


def _has_soft_limit(task: Any) -> bool:
    _, of_call = task.request.timelimit or (None, None)
    return bool(of_call or task.soft_time_limit or task.app.conf.task_soft_time_limit)


def _settle(queue: Any, stored: Any, remove: bool) -> None:
    if not remove:  # Requeuing it would count toward a delivery limit.
        stored.headers.pop("compression", None)  # Kombu has decompressed the body.
        properties = {name: stored.properties.get(name) for name in ("correlation_id", "reply_to")}
        content = {"content_type": stored.content_type, "content_encoding": stored.content_encoding}
        queue.put(stored.body, headers=stored.headers, **content, **properties)
    stored.ack()


def _to_message(value: object) -> BrokerMessage:
    """Stored fingerprints depend on these bytes. The copy keeps a handler from changing a retry."""
    return BrokerMessage(json.dumps(value, sort_keys=True, default=str).encode(), properties=copy.deepcopy(value))
