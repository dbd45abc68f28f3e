"""Keeps the exceptions of a nested call from settling the outer message."""

import itertools

from ._errors import Declined, GiveUp, HandlerError, NotSent, RetryLater

_sequence = itertools.count()  # orders the starts of functions and the handling of their exceptions


class Nesting:
    """Tells the exceptions of a function that starts now from those of the calls that it makes."""

    def __init__(self) -> None:
        self._started_at = next(_sequence)

    def is_nested(self, error: BaseException) -> bool:
        return isinstance(error, NotSent | GiveUp | RetryLater | Declined) and error._handled_at > self._started_at


def mark_handled(error: BaseException) -> None:
    """Record that the error comes out of a call, so that it speaks only for that call's message."""
    if isinstance(error, NotSent | GiveUp | RetryLater | Declined):
        error._handled_at = next(_sequence)


def handler_error(cause: BaseException) -> HandlerError:
    """Replace an error on which the caller would act as if it described the outer message."""
    text = "a nested call was declined" if isinstance(cause, Declined) else cause
    return HandlerError(f"the function failed: {text}", "HANDLER_FAILED", "unknown")
