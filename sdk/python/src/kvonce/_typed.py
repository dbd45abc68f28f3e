"""Converts a result to JSON values, and back to the type in its function's return annotation.

The annotation alone selects the classes to build, so stored data can never choose code to run.
"""

import base64
import collections.abc
import dataclasses
import functools
import inspect
import json
import types
import typing
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, get_args, get_origin
from uuid import UUID

# How to dump and load each type. A datetime is also a date, so it comes first.
_SCALARS: dict[type, tuple[Callable[[Any], object], Callable[[Any], object]]] = {
    datetime: (datetime.isoformat, datetime.fromisoformat),
    date: (date.isoformat, date.fromisoformat),
    time: (time.isoformat, time.fromisoformat),
    timedelta: (timedelta.total_seconds, lambda seconds: timedelta(seconds=seconds)),
    Decimal: (str, lambda text: Decimal(_expect(text, str))),
    UUID: (str, UUID),
    bytes: (lambda data: base64.b64encode(data).decode(), lambda text: base64.b64decode(text, validate=True)),
}
_UNIONS = (typing.Union, types.UnionType)
_TAG = "$type"


def return_type(fn: Callable[..., object]) -> Any:
    """Return the annotated type of the function's result, or Any if it cannot be determined."""
    try:
        hint = inspect.signature(fn).return_annotation
        if hint is inspect.Signature.empty:
            return Any
        # The parameters are left out, because their types may exist only for the type checker.
        holder = types.SimpleNamespace(__annotations__={"return": hint})
        hint = typing.get_type_hints(holder, _namespace(fn), {})["return"]
    except Exception:
        return Any
    return get_args(hint)[-1] if get_origin(hint) in (collections.abc.Awaitable, collections.abc.Coroutine) else hint


def _namespace(fn: Any) -> dict[str, Any]:
    """Return the names that an annotation in quotes can refer to."""
    fn = inspect.unwrap(getattr(fn, "func", fn))
    fn = fn if inspect.isroutine(fn) else type(fn).__call__
    names = dict(getattr(fn, "__globals__", {}))
    with suppress(TypeError, ValueError):
        names |= inspect.getclosurevars(fn).nonlocals
    return names


def is_plain(hint: Any) -> bool:
    """Report whether JSON can hold the type as it is. Such a result is never converted."""
    try:
        return _is_plain_cached(hint)
    except TypeError:  # the type is not hashable
        return _is_plain(hint)


def _is_plain(hint: Any, outer: tuple[object, ...] = ()) -> bool:
    hint, kind = resolve(hint)
    if hint in outer:
        return True
    if kind in _SCALARS or is_model(kind) or dataclasses.is_dataclass(kind) or _is(kind, Enum, collections.abc.Set):
        return False
    inner = [*get_args(hint), *field_types(hint).values()]
    return all(_is_plain(member, (*outer, hint)) for member in inner)


_is_plain_cached = functools.lru_cache(1024)(_is_plain)


def dump(value: Any, hint: Any) -> Any:
    """Convert what JSON cannot hold. The type matters only to tell the members of a union apart."""
    hint, kind = resolve(hint)
    if kind in _UNIONS:
        return _dump_union(value, hint)
    if isinstance(value, Enum):
        return dump(value.value, Any)
    for scalar, (dump_scalar, _) in _SCALARS.items():
        if isinstance(value, scalar):
            return dump_scalar(value)
    if is_model(type(value)):
        return json.loads(value.model_dump_json(by_alias=False, round_trip=True))
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        value = {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if isinstance(value, dict):
        return {dump(key, Any): dump(item, member) for key, item, member in _entries(value, hint)}
    if isinstance(value, list | tuple | set | frozenset):
        return [dump(item, member) for item, member in _items(value, hint)]
    return value


def load(data: Any, hint: Any) -> Any:
    """Build a value of the type. Raise an exception if the data does not fit it."""
    hint, kind = resolve(hint)
    if kind in _UNIONS:
        return _load_union(data, hint)
    if kind in _SCALARS:
        return _SCALARS[kind][1](data)
    if _is(kind, Enum):
        return next((member for member in kind if dump(member, Any) == data), None) or kind(data)
    if is_model(kind):
        # Before version 2.11, pydantic accepts a field's name only if the model allows it.
        by_name = "by_name" in inspect.signature(kind.model_validate_json).parameters
        return kind.model_validate_json(json.dumps(data), **({"by_name": True, "by_alias": False} if by_name else {}))
    if dataclasses.is_dataclass(kind) or _is(kind, collections.abc.Mapping):
        return _load_object(_expect(data, dict), hint, kind)
    if _is(kind, list, tuple, collections.abc.Set) or kind is collections.abc.Sequence:
        items = [load(item, member) for item, member in _items(_expect(data, list), hint)]
        if hasattr(kind, "_fields"):
            return kind(*items)
        return {collections.abc.Sequence: list, collections.abc.Set: set}.get(kind, kind)(items)
    return data


def _load_object(data: dict[str, Any], hint: Any, kind: Any) -> Any:
    key_type = (get_args(hint) or [Any])[0] if not field_types(hint) else Any
    values = {_load_key(key, key_type): load(item, member) for key, item, member in _entries(data, hint)}
    if not dataclasses.is_dataclass(kind):
        return values
    fields = [field for field in dataclasses.fields(kind) if field.name in values]
    instance = typing.cast(Any, kind)(**{field.name: values[field.name] for field in fields if field.init})
    for field in fields:  # __post_init__ has run for a second time, and may have changed them
        object.__setattr__(instance, field.name, values[field.name])
    return instance


def _load_key(key: str, hint: Any) -> Any:
    """JSON turns a key that is a number into text."""
    _, kind = resolve(hint)
    numeric = kind in (int, float, bool, timedelta) or (_is(kind, Enum) and key not in dump(list(kind), Any))
    return load(json.loads(key) if numeric else key, hint)


def _dump_union(value: Any, hint: Any) -> Any:
    """Name the member, unless the JSON shows it. Two classes can have the same fields."""
    members = _members(hint)
    if len(members) == 1:
        return dump(value, members[0])
    for cls in type(value).__mro__:
        for member in members:
            if resolve(member)[1] is cls and not is_plain(member):
                return {_TAG: cls.__name__, "value": dump(value, member)}
    return dump(value, Any)


def _load_union(data: Any, hint: Any) -> Any:
    members = _members(hint)
    if data is not None and len(members) == 1:
        return load(data, members[0])
    if isinstance(data, dict) and _TAG in data:
        for member in members:
            if getattr(resolve(member)[1], "__name__", None) == data[_TAG]:
                return load(data["value"], member)
    return data


def _members(union: Any) -> list[Any]:
    return [member for member in get_args(union) if member is not types.NoneType]


def _entries(mapping: dict[Any, Any], hint: Any) -> list[tuple[Any, Any, Any]]:
    """Return each key with its value and the value's type."""
    fields = field_types(hint)
    other = Any if fields else (get_args(hint) or [Any])[-1]
    return [(key, item, fields.get(key, other)) for key, item in mapping.items()]


def _items(items: Any, hint: Any) -> list[tuple[Any, Any]]:
    """Return each item with its type. The last type applies to all further items."""
    hints = [*field_types(hint).values()] or [arg for arg in get_args(hint) if arg is not ...] or [Any]
    return [(item, hints[min(index, len(hints) - 1)]) for index, item in enumerate(items)]


def field_types(hint: Any) -> dict[str, Any]:
    """Return the fields of a dataclass, TypedDict or NamedTuple, with its type arguments applied."""
    kind = get_origin(hint) or hint
    if not (dataclasses.is_dataclass(kind) or _is(kind, dict, tuple)):
        return {}
    fields = _class_hints(kind)
    arguments = dict(zip(getattr(kind, "__parameters__", ()), get_args(hint), strict=False))
    return {name: _substitute(field, arguments) for name, field in fields.items()}


@functools.lru_cache(1024)
def _class_hints(kind: type, unknown: tuple[str, ...] = ()) -> dict[str, Any]:
    """Treat a name that exists only for the type checker as Any, so that the other fields still work."""
    try:
        return typing.get_type_hints(kind, localns={kind.__name__: kind} | dict.fromkeys(unknown, Any))
    except NameError as error:
        return _class_hints(kind, (*unknown, error.name)) if error.name and error.name not in unknown else {}
    except Exception:
        return {}


def _substitute(hint: Any, arguments: dict[Any, Any]) -> Any:
    if isinstance(hint, typing.TypeVar):
        return arguments.get(hint, Any)
    parameters = getattr(hint, "__parameters__", ()) if get_origin(hint) else ()
    return hint[tuple(arguments.get(parameter, Any) for parameter in parameters)] if parameters else hint


def resolve(hint: Any) -> tuple[Any, Any]:
    """Return the type behind Annotated, NewType or an alias, and its class without arguments."""
    if get_origin(hint) is typing.Annotated:
        return resolve(get_args(hint)[0])
    if isinstance(hint, typing.NewType):
        return resolve(hint.__supertype__)
    if type(hint).__name__ == "TypeAliasType":
        return resolve(hint.__value__)
    kind = get_origin(hint) or hint
    return hint, kind if isinstance(kind, type) or kind in _UNIONS else None


def _is(kind: Any, *bases: type) -> bool:
    return isinstance(kind, type) and issubclass(kind, bases)


def is_model(kind: Any) -> bool:
    """Recognize a pydantic model without importing pydantic."""
    return hasattr(kind, "model_validate_json")


def _expect(data: Any, kind: type) -> Any:
    if not isinstance(data, kind):
        raise TypeError(f"expected {kind.__name__}, not {type(data).__name__}")
    return data
