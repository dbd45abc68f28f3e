"""Prints the public API of the installed package, one fact per line.

sdk/conformance/README.md describes the argument and the output.
"""

import dataclasses
import importlib
import inspect
import json
import pkgutil
import re
import sys
import types
import typing
from collections.abc import Callable, Iterator
from pathlib import Path

import httpx
import kvonce

POSITIONAL = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)
VARIADIC = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)
CONSTRUCTED_BY_USERS = re.compile(r"\w*(Client|Middleware)|SqlInbox|SqlOutbox|LocalNode")
PROTOCOL_METHOD = re.compile(r"__(init|call|a?(enter|exit|iter|next))__")


def spell(annotation: object) -> str:
    """Spell a type without its module, which is private."""
    return re.sub(r"kvonce(\._\w+(\.[a-z]\w*)?)?\.", "", inspect.formatannotation(annotation))


def alternatives(annotation: object) -> list[str]:
    """Split a union, so that a later version may accept more."""
    if typing.get_origin(annotation) in (typing.Union, types.UnionType, typing.Literal):
        return [each for member in typing.get_args(annotation) for each in alternatives(member)]
    return [spell(annotation)]


def describe_function(name: str, function: Callable[..., object]) -> Iterator[str]:
    signature = inspect.signature(function)
    required = []
    for position, p in enumerate(signature.parameters.values()):
        label = p.kind.description if p.kind in VARIADIC else p.name
        if p.kind in POSITIONAL:
            yield f"{name} takes {label} at position {position}"
        if p.kind != p.POSITIONAL_ONLY:
            yield f"{name} takes {label}"
        yield from (f"{name} takes {label} as {member}" for member in alternatives(p.annotation))
        if p.default is not p.empty:
            yield f"{name} defaults {label} to {p.default!r}"
        elif p.kind not in VARIADIC:
            required.append(label)
    yield f"{name} requires {required}"
    verb = "resolves to" if inspect.iscoroutinefunction(function) else "returns"
    yield f"{name} {verb} {spell(signature.return_annotation)}"
    for overload in typing.get_overloads(function):
        yield f"{name} has the overload {spell_overload(overload)}"


def spell_overload(function: Callable[..., object]) -> str:
    signature = inspect.signature(function)
    required = [spell(p.annotation) for p in signature.parameters.values() if p.default is p.empty]
    return f"{required} -> {spell(signature.return_annotation)}"


def is_constructed_by_users(cls: type) -> bool:
    if dataclasses.is_dataclass(cls):
        return not any(field.name.startswith("_") for field in dataclasses.fields(cls))
    return issubclass(cls, BaseException) or bool(CONSTRUCTED_BY_USERS.fullmatch(cls.__name__))


def describe_class(name: str, cls: type) -> Iterator[str]:
    if typing.is_typeddict(cls):
        yield f"{name} requires {sorted(vars(cls)['__required_keys__'])}"
        for key, annotation in cls.__annotations__.items():
            yield from (f"{name} takes {key} as {member}" for member in alternatives(annotation))
        return
    yield from (f"{name} extends {base.__name__}" for base in cls.__mro__[1:] if not base.__name__.startswith("_"))
    fields = dataclasses.fields(cls) if dataclasses.is_dataclass(cls) else ()
    yield from (f"{name}.{f.name} is {spell(f.type)}" for f in fields if not f.name.startswith("_"))
    for attribute, member in inspect.getmembers(cls):
        if attribute.startswith("_") and not PROTOCOL_METHOD.fullmatch(attribute):
            continue
        if attribute == "__init__" and not is_constructed_by_users(cls):
            continue
        if isinstance(member, property) and member.fget:
            yield f"{name}.{attribute} is {spell(inspect.signature(member.fget).return_annotation)}"
        elif inspect.isfunction(member) or inspect.ismethod(member):
            yield from describe_function(f"{name}.{attribute}", member)
    for base in cls.__mro__:
        if inspect.isfunction(init := vars(base).get("__init__")) and not dataclasses.is_dataclass(base):
            assigned = re.findall(r"self\.([a-z]\w*)[^=\n(]* = ", inspect.getsource(init))
            yield from (f"{name}.{attribute} exists" for attribute in assigned)


def exports() -> Iterator[tuple[str, object]]:
    """List the exports of the package and of its public modules."""
    yield from ((name, getattr(kvonce, name)) for name in kvonce.__all__)
    for found in pkgutil.iter_modules(kvonce.__path__):
        if found.name.startswith("_"):
            continue
        module = importlib.import_module(f"kvonce.{found.name}")
        defined = [name for name, value in vars(module).items() if getattr(value, "__module__", "") == module.__name__]
        for name in getattr(module, "__all__", defined):
            if not name.startswith("_"):
                yield f"{found.name}.{name}", inspect.unwrap(getattr(module, name))  # A fixture wraps a function.


def describe_exports() -> Iterator[str]:
    for name, export in exports():
        yield f"{name} is exported"
        if inspect.isclass(export):
            yield from describe_class(name, export)
        elif inspect.isfunction(export):
            yield from describe_function(name, export)
        else:
            yield from (f"{name} includes {member}" for member in alternatives(export))


def describe_error(code: str, status: int) -> list[str]:
    """Report the classes that catch what a write raises when a node responds with this code."""
    response = httpx.Response(status, json={"code": code, "outcome": "not_applied"})
    with kvonce.Client("http://127.0.0.1:1", transport=httpx.MockTransport(lambda _: response)) as client:
        try:
            client.put("key", "value")
        except kvonce.KvonceError as error:
            details = f"{error.code}, {error.outcome}, {error.status}"
            kinds = [kind for kind in type(error).__mro__ if issubclass(kind, kvonce.KvonceError)]
            return [f"{code} raises {kind.__name__} with {details}" for kind in kinds]
    raise AssertionError(f"{code} raised nothing")


def describe_codes() -> Iterator[str]:
    """List the codes in the source, which include those that the client reports itself."""
    for path in Path(kvonce.__file__).parent.rglob("*.py"):
        yield from (f"code {code}" for code in re.findall(r'"([A-Z][A-Z_]{4,})"', path.read_text(encoding="utf-8")))


if __name__ == "__main__":
    errors = [fact for code, status in json.loads(sys.argv[1]).items() for fact in describe_error(code, status)]
    print(*describe_exports(), *errors, *describe_codes(), sep="\n")
