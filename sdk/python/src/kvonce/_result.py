"""The stored form of a function's result, and the receipt that reports it."""

import functools
import json
import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Generic, Protocol, TypeVar

from . import _typed
from ._encoding import Json, dump_json, read_bytes
from ._errors import Declined, ResultUnavailableError, invalid
from ._hidden_fields import MASK, find_hidden, find_hidden_in_value
from ._nesting import mark_handled
from ._txn import TxnResult, read_txn

T = TypeVar("T")

_log = logging.getLogger("kvonce")

# The prefix of a stored result that holds a Declined. The prefix is not JSON, so no JSON result can
# be mistaken for it, and no reader can mistake it for a success.
_DECLINED = b"kvonce-declined:"
_NO_VALUE = "so no caller would get its value; return a type without it, or pass a serializer that stores it"


@dataclass(frozen=True)
class Receipt(Generic[T]):
    """The outcome of a message that is complete.

    Attributes:
        result: The function's result.
        replayed: Whether the message was already complete, so that this call changed nothing.
        txn: The result of the message's transaction. After it has expired, only `succeeded` remains:
            `results` is empty, and `revision` is the cluster's current one.
    """

    result: T
    replayed: bool
    txn: TxnResult | None


class Serializer(Protocol):
    """Converts a result to its stored form, which must not be empty, and back.

    Avoid pickle, because anyone who can write a result could then run code in your workers.
    """

    def dumps(self, value: Any, /) -> str | bytes: ...

    def loads(self, data: bytes, /) -> Any: ...


class Codec:
    """Converts the results of one function."""

    def __init__(self, fn: Callable[..., object], result_type: object, serializer: Serializer | None) -> None:
        if serializer is not None and not all(callable(getattr(serializer, name, None)) for name in ("dumps", "loads")):
            raise invalid("serializer must have the methods dumps and loads")
        if serializer is not None and result_type is not None:
            raise invalid("serializer and result_type exclude each other; pass one of them")
        if serializer is not None and getattr(serializer.loads, "__module__", None) in ("pickle", "_pickle"):
            _warn_of_pickle()
        self._serializer = serializer
        self._type = _typed.return_type(fn) if result_type is None else result_type
        self._plain = _typed.is_plain(self._type)
        if serializer is None and (hidden := find_hidden(self._type)):
            raise invalid(f"{hidden}, {_NO_VALUE}")

    @property
    def has_serializer(self) -> bool:
        return self._serializer is not None

    def encode(self, value: object) -> bytes:
        if isinstance(value, Declined):
            return _DECLINED + dump_json(_typed.dump(value.result, Any))
        if self._serializer is not None:
            data = self._serializer.dumps(value)
            if not isinstance(data, str | bytes) or not data:  # an empty result marks one that was not stored
                raise TypeError("the serializer must return str or bytes that are not empty")
            stored = data.encode() if isinstance(data, str) else data
            if stored.startswith(_DECLINED):
                raise ValueError(f"the serializer's output must not start with {_DECLINED.decode()}")
            return stored
        with suppress(TypeError):  # whatever the annotation, JSON keeps the form that every release reads
            return dump_json(value)
        stored = dump_json(_typed.dump(value, self._type))
        if self._plain and MASK in stored and (hidden := find_hidden_in_value(value)):
            raise TypeError(f"{hidden}, {_NO_VALUE}")
        return stored

    def decode(self, stored: bytes, *, replayed: bool) -> Any:
        """Return the result, or raise Declined."""
        declined = stored.startswith(_DECLINED)
        is_bare = replayed and stored == b"null"  # An import stores this without knowing the result's format.
        loads = json.loads if declined or self._serializer is None else self._serializer.loads
        try:
            data = loads(stored.removeprefix(_DECLINED))
        except Exception as error:
            if is_bare:
                return None
            why = "is not JSON" if loads is json.loads else f"cannot be read by the serializer: {error}"
            raise no_result(f"its stored result {why}", "RESULT_NOT_JSON") from error
        if declined:
            decline = Declined(data)
            decline.replayed = replayed
            mark_handled(decline)
            raise decline
        if self._plain or self._serializer is not None:
            return data
        try:
            return _typed.load(data, self._type)
        except Exception as error:  # Python does not enforce annotations, so a program may rely on this.
            if not is_bare:
                _log.warning("returning a result as plain JSON, because it does not fit %s: %r", self._type, error)
            return data

    def replay(self, response: Json) -> Receipt[Any]:
        """Return the receipt for a message that was already complete."""
        if response["status"] == "duplicate_result_gone":
            raise no_result("its result has expired", "ANSWER_GONE")
        try:
            stored = read_bytes(response, "result")
        except ValueError as error:
            raise no_result("its stored result is not JSON", "RESULT_NOT_JSON") from error
        if response.get("resolved") and self._serializer is None:
            stored = _verdict_as_json(stored)
        if not stored:
            raise no_result("its result was not stored", "RESULT_NOT_STORED")
        return Receipt(self.decode(stored, replayed=True), True, txn_of(response))


def _verdict_as_json(stored: bytes) -> bytes:
    """An operator may have supplied plain text, or no result."""
    try:
        json.loads(stored.removeprefix(_DECLINED))
    except ValueError:
        return dump_json(stored.decode(errors="replace") or None)
    return stored


@functools.cache  # once for each process
def _warn_of_pickle() -> None:
    _log.warning("with pickle, anyone who can write a stored result can run code here; use JSON for new consumers")


def txn_of(response: Json) -> TxnResult | None:
    return read_txn(response["txn"]) if "txn" in response else None


def no_result(why: str, code: str) -> ResultUnavailableError:
    return ResultUnavailableError(f"the message was processed, but {why}", code, "applied", action="ack")
