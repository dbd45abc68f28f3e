"""Decides whether a crash of this process would be the fault of one message."""

import functools
import logging
import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from .._errors import InvalidArgumentError
from .message import Message

_log = logging.getLogger("kvonce")

_messages: dict[Message, int] = {}  # with the ID of their process, because a forked child inherits them
_turn = threading.Lock()  # Only calls with a crash limit take it.


@contextmanager
def in_flight(message: Message) -> Iterator[None]:
    """Set `message.alone`, and keep track of the message while its call lasts."""
    try:
        if message.policy.max_crashes:
            with _turn:
                message.alone = _is_alone()
                _messages[message] = os.getpid()
        else:
            _messages[message] = os.getpid()
        yield
    finally:
        _messages.pop(message, None)


def _is_alone() -> bool:
    others = [message for message, process in _messages.copy().items() if process == os.getpid()]
    # A running call with max_crashes would be blamed if this message crashed the process.
    if any(other.policy.max_crashes for other in others):
        text = "max_crashes requires that the process runs one message at a time; use more processes, or remove it"
        raise InvalidArgumentError(text, "INVALID_OPTION", "not_applied")
    if others:
        _warn_of_other_calls()
    return not others


@functools.cache  # once for each process
def _warn_of_other_calls() -> None:
    _log.warning("max_crashes does not count a crash while the process runs another call of once()")
