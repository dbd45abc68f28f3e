"""Finds the parts of a result type that pydantic masks or omits in JSON. It does not import pydantic."""

import dataclasses
import functools
from collections.abc import Iterable, Iterator
from typing import Annotated, Any, ClassVar, get_args, get_origin

from ._typed import field_types, is_model, resolve

MASK = b"**********"  # what pydantic writes for a secret


def find_hidden(hint: Any) -> str | None:
    """Describe the first part of the type that would not survive being stored."""
    try:
        hash(hint)
    except TypeError:
        return _find(hint)
    return _find_cached(hint)


def find_hidden_in_value(value: Any) -> str | None:
    """Like `find_hidden`, for the models in a result whose annotation does not name them."""
    if is_model(type(value)):
        return find_hidden(type(value))
    return next(filter(None, map(find_hidden_in_value, _members_of(value))), None)


def _members_of(value: Any) -> Iterable[Any]:
    if dataclasses.is_dataclass(value):
        return [getattr(value, field.name) for field in dataclasses.fields(value)]
    if isinstance(value, dict):
        return value.values()
    return value if isinstance(value, list | tuple | set | frozenset) else ()


def _find(hint: Any) -> str | None:
    return next(_Search().in_type(hint, "the result", by_pydantic=False), None)


_find_cached = functools.lru_cache(1024)(_find)


class _Search:
    def __init__(self) -> None:
        self._visited: list[tuple[Any, bool]] = []  # A type can contain itself.

    def in_type(self, hint: Any, place: str, *, by_pydantic: bool) -> Iterator[str]:
        """`by_pydantic` is true inside a model, where pydantic also converts the dataclasses."""
        if by_pydantic and get_origin(hint) is Annotated and _has_serializer(get_args(hint)[1:]):
            return
        hint, kind = resolve(hint)
        if get_origin(hint) is ClassVar or (hint, by_pydantic) in self._visited:
            return
        self._visited.append((hint, by_pydantic))
        if hasattr(kind, "get_secret_value"):
            yield f"{place} is a secret, which JSON masks"
        elif is_model(kind) or (by_pydantic and hasattr(kind, "__pydantic_fields__")):
            yield from self._in_model(kind)
        else:
            for name, member in field_types(hint).items():
                yield from self.in_type(member, f"{kind.__name__}.{name}", by_pydantic=by_pydantic)
        for member in get_args(hint):
            yield from self.in_type(member, place, by_pydantic=by_pydantic)

    def _in_model(self, model: Any) -> Iterator[str]:
        """A custom serializer decides what is stored, and is pydantic's way to reveal a secret."""
        decorators = model.__pydantic_decorators__
        if any(each.info.mode == "plain" for each in decorators.model_serializers.values()):
            return
        customized = {name for each in decorators.field_serializers.values() for name in each.info.fields}
        for name, field in _fields_of(model).items():
            place = f"{model.__name__}.{name}"
            if field.exclude:
                yield f"{place} is excluded from JSON"
            elif not (customized & {name, "*"} or _has_serializer(field.metadata) or _has_encoder(model, field)):
                yield from self.in_type(field.annotation, place, by_pydantic=True)


def _fields_of(model: Any) -> dict[str, Any]:
    if not is_model(model):
        return dict(model.__pydantic_fields__)
    model.model_rebuild(raise_errors=False)  # resolves the classes that were defined after the model
    return dict(model.model_fields)


def _has_serializer(metadata: Iterable[object]) -> bool:
    return any(type(each).__name__ in ("PlainSerializer", "WrapSerializer") for each in metadata)


def _has_encoder(model: Any, field: Any) -> bool:
    encoders = getattr(model, "model_config", {}).get("json_encoders") or {}
    return any(kind == field.annotation or kind in get_args(field.annotation) for kind in encoders)
