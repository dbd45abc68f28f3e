"""Checks of the function given to `once`, and the argument handling of the decorator form."""

import inspect
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator
from typing import Any

from .._encoding import Data
from .._errors import invalid
from .message import Message, Policy

Extractor = Callable[..., Data]

_UNFINISHED = (Awaitable, Generator, AsyncGenerator, map)


def check_function(fn: object, *, allow_async: bool) -> None:
    """Reject a function whose call would return before its work is done."""
    if not callable(fn):
        raise invalid(f"fn must be callable, not {type(fn).__name__}")
    for candidate in (fn, type(fn).__call__):
        if inspect.isgeneratorfunction(candidate) or inspect.isasyncgenfunction(candidate):
            raise invalid("fn is a generator function, so calling it would not run its body")
        if inspect.iscoroutinefunction(candidate) and not allow_async:
            raise invalid("fn is a coroutine function; use AsyncClient to run it")


def check_takes_attempt(fn: Callable[..., object]) -> None:
    """Reject a call that would raise TypeError, and make the message uncertain without any work."""
    try:
        signature = inspect.signature(fn, follow_wrapped=False)
    except (TypeError, ValueError):  # some built-in functions have none
        return
    try:
        signature.bind(None)
    except TypeError as error:
        raise invalid(f"fn must accept the attempt as its only argument: {error}") from None


def check_finished(result: object) -> None:
    """Reject a result that stands for unfinished work, which `check_function` cannot foresee."""
    members = result.values() if isinstance(result, dict) else result if isinstance(result, list | tuple) else ()
    unfinished = [value for value in (result, *members) if isinstance(value, _UNFINISHED)]
    for coroutine in filter(inspect.iscoroutine, unfinished):
        coroutine.close()
    if unfinished:
        raise TypeError(f"fn returned a {type(unfinished[0]).__name__} object instead of finishing its work")


class Extractors:
    """The functions that derive a message from the arguments of a decorated function."""

    def __init__(self, policy: Policy, key: object, body: object, fingerprint: object) -> None:
        if not callable(key):
            raise invalid("pass fn, or use once() as a decorator with a function as its key")
        self._policy = policy
        self._key = key
        self._body = _optional_extractor("body", body)
        self._fingerprint = _optional_extractor("fingerprint", fingerprint)

    def message(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Message:
        body = self._body(*args, **kwargs) if self._body else None
        fingerprint = self._fingerprint(*args, **kwargs) if self._fingerprint else None
        return Message(self._policy, self._key(*args, **kwargs), body, fingerprint)


def _optional_extractor(name: str, extractor: object) -> Extractor | None:
    if extractor is None or callable(extractor):
        return extractor
    raise invalid(f"in a decorator, {name} must be a function of the call's arguments, not {type(extractor).__name__}")
