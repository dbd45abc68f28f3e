"""One call of a relay's publisher."""

import functools
import inspect
import logging
import time
import traceback
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator

from .._errors import GiveUp
from .._frameworks import release_django_connections
from .._nesting import Nesting
from .._outbox_attempt import OutboxAttempt, current_outbox_attempt
from .._outbox_event import OutboxEvent
from .batch import Row

_log = logging.getLogger("kvonce")


def attempt(publish: Callable[[OutboxEvent], object], row: Row) -> tuple[str | None, bool]:
    """Return the error's text, if any, and whether the publisher has given up."""
    current_outbox_attempt.set(OutboxAttempt(row.failures + 1, time.monotonic() - row.added_at))
    nesting = Nesting()
    try:
        _check_confirmed(publish(row.event()))
    except BaseException as error:
        summary = "".join(traceback.format_exception_only(error)).strip()
        return summary, isinstance(error, GiveUp) and not nesting.is_nested(error)
    finally:
        release_django_connections()
    return None, False


def _check_confirmed(result: object) -> None:
    if inspect.iscoroutine(result):
        result.close()
    is_future = any(hasattr(type(result), name) for name in ("add_done_callback", "add_errback", "successful", "then"))
    status = getattr(result, "status_code", None)
    is_refusal = result is False or (isinstance(status, int) and status >= 300)
    if is_future or is_refusal or isinstance(result, Awaitable | Generator | AsyncGenerator):
        raise TypeError(f"the publisher returned {result!r:.200}; it must wait for a confirmation, or raise an error")
    if result is not None and not isinstance(status, int):
        _warn_of_result(type(result).__name__)


@functools.lru_cache(maxsize=1024)  # once for each type
def _warn_of_result(kind: str) -> None:
    _log.warning(
        "the publisher returned a value of type %s, which the relay ignores, so the event is deleted; raise an "
        "error unless the destination has confirmed it and return None, or use KafkaPublisher or RabbitPublisher",
        kind,
    )
