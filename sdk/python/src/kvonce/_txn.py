"""Comparisons, operations and results of transactions."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, Literal, Self, TypeVar, get_args

import httpx

from ._encoding import (
    Data,
    Duration,
    Json,
    bytes_field,
    dump_json,
    read,
    read_optional_bytes,
    to_bytes,
    to_flag,
    to_integer,
    to_key,
    to_milliseconds,
)
from ._entry import Entry, parse_entry
from ._errors import KvonceError, invalid
from ._lifetime import Lifetime

T = TypeVar("T")
Relation = Literal["=", "!=", "<", "<=", ">", ">="]


@dataclass(frozen=True)
class Compare:
    """A condition of a transaction. Build one with a class method."""

    _json: Json

    @classmethod
    def value(cls, key: Data, op: Relation, value: Data) -> Self:
        """Compare the value bytewise. For a missing key, only != holds."""
        return cls._build(key, op, _data_field("value", value))

    @classmethod
    def number(cls, key: Data, op: Relation, number: int) -> Self:
        """Compare the value as an integer. A missing key counts as 0."""
        return cls._build(key, op, {"number": to_integer("number", number)})

    @classmethod
    def exists(cls, key: Data, exists: bool = True) -> Self:
        """Check that the key exists, or with False that it does not."""
        return cls._build(key, "=", {"exists": to_flag("exists", exists)})

    @classmethod
    def version(cls, key: Data, op: Relation, version: int) -> Self:
        """Compare the number of writes to the key, which is 0 if it is missing."""
        return cls._build(key, op, _unsigned_field("version", version))

    @classmethod
    def mod_revision(cls, key: Data, op: Relation, revision: int) -> Self:
        """Compare the revision of the key's last change, which is 0 if it is missing."""
        return cls._build(key, op, _unsigned_field("mod_revision", revision))

    @classmethod
    def create_revision(cls, key: Data, op: Relation, revision: int) -> Self:
        """Compare the revision at which the key was created, which is 0 if it is missing."""
        return cls._build(key, op, _unsigned_field("create_revision", revision))

    @classmethod
    def _build(cls, key: Data, op: Relation, target: Json) -> Self:
        if op not in get_args(Relation):
            raise invalid(f"op must be one of =, !=, <, <=, > and >=, not {op!r}")
        return cls(_key_field(key) | {"op": op} | target)


@dataclass(frozen=True)
class Op:
    """An operation of a transaction. Build one with a class method."""

    _json: Json

    @classmethod
    def get(cls, key: Data) -> Self:
        """Read a key into the result's `entry`."""
        return cls({"get": _key_field(key)})

    @classmethod
    def put(
        cls, key: Data, value: Data, *, ttl: Duration | None = None, ephemeral: bool = False, keep_ttl: bool = False
    ) -> Self:
        """Set a key. It never expires unless it has a `ttl`, or is an ephemeral key of a session.

        `keep_ttl` leaves the key's expiry and owner as they are. If the key is missing or has
        expired, the whole transaction then fails with NOT_FOUND.
        """
        expiry: Json = {} if ttl is None else {"ttl_ms": to_milliseconds("ttl", ttl)}
        if to_flag("ephemeral", ephemeral):
            expiry["ephemeral"] = True
        if to_flag("keep_ttl", keep_ttl):
            if expiry:
                raise invalid("keep_ttl cannot be combined with ttl or ephemeral")
            expiry["keep_ttl"] = True
        return cls({"put": _key_field(key) | _data_field("value", value) | expiry})

    @classmethod
    def put_next(cls, prefix: Data, value: Data, *, ttl: Duration | None = None) -> Self:
        """Create a key that sorts after the prefix's earlier ones, and return it as the result's `key`.

        The prefix must end in "/". If another of its keys sorts after the new one, the whole
        transaction fails with LATER_KEY_EXISTS.
        """
        expiry: Json = {} if ttl is None else {"ttl_ms": to_milliseconds("ttl", ttl)}
        return cls({"put_next": _prefix_field(prefix) | _data_field("value", value) | expiry})

    @classmethod
    def refresh(cls, key: Data, ttl: Duration) -> Self:
        """Like `Client.refresh`, but a missing key only makes the result's `number` 0."""
        return cls({"refresh": _key_field(key) | {"ttl_ms": to_milliseconds("ttl", ttl)}})

    @classmethod
    def delete(cls, key: Data) -> Self:
        """Delete a key if it exists."""
        return cls({"delete": _key_field(key)})

    @classmethod
    def increment(cls, key: Data, by: int = 1, *, min: int | None = None) -> Self:
        """Add to a counter. A sum below `min` fails the whole transaction with BELOW_MIN."""
        bound = {} if min is None else {"min": to_integer("min", min)}
        return cls({"increment": _key_field(key) | {"by": to_integer("by", by)} | bound})

    @classmethod
    def append(cls, key: Data, suffix: Data) -> Self:
        """Append to a value."""
        return cls({"append": _key_field(key) | _data_field("suffix", suffix)})

    @classmethod
    def delete_range(cls, start: Data, end: Data) -> Self:
        """Delete the keys from `start` up to, but excluding, `end`. An empty `end` has no limit."""
        return cls({"delete_range": _data_field("start", start) | _data_field("end", end)})

    @classmethod
    def check_lock(cls, key: Data) -> Self:
        """Fail the whole transaction with LockLostError unless this `Lock.key` holds its lock."""
        return cls({"check_lock": _key_field(key)})


@dataclass(frozen=True, slots=True)
class OpResult:
    """The result of one operation. Fields that it does not set are None or 0.

    Attributes:
        entry: The key that `get` found.
        number: The sum of `increment`, or 1 if `refresh` found its key.
        deleted: The number of keys that `delete` or `delete_range` removed.
        length: The size of the value after `append`.
        key: The key that `put_next` created.
    """

    entry: Entry | None
    number: int
    deleted: int
    length: int
    key: bytes | None = None


def _restore_result(result: OpResult, state: list[Any]) -> None:
    """Let __init__ supply the fields that an earlier release's pickle lacks."""
    OpResult.__init__(result, *state)


# Before Python 3.11.4, `dataclass` replaces a __setstate__ that the class defines.
OpResult.__setstate__ = _restore_result  # type: ignore[attr-defined]


@dataclass(frozen=True, slots=True)
class TxnResult:
    """Whether the comparisons held, and one result for each operation that ran.

    `lifetime` is set if a session's transaction wrote an ephemeral key.
    """

    succeeded: bool
    results: tuple[OpResult, ...]
    revision: int
    lifetime: "Lifetime | None" = field(default=None, repr=False, compare=False)

    def __bool__(self) -> bool:
        return self.succeeded


class StagedTxn:
    """The transaction that commits with a message's completion."""

    def __init__(self) -> None:
        self.fields: Json = {}
        self._sealed = False

    def set(self, fields: Json) -> None:
        if self._sealed:
            raise invalid("the attempt has finished, so it can no longer stage a transaction")
        if self.fields:
            raise invalid("the attempt has already staged a transaction; put all operations in one")
        self.fields = fields

    def seal(self) -> None:
        self._sealed = True


def expecting(key: Data, expected: Data | None) -> Compare:
    """Return the comparison of a compare-and-swap."""
    return Compare.exists(key, False) if expected is None else Compare.value(key, "=", to_bytes("expected", expected))


def check_refreshed(result: TxnResult) -> None:
    """Raise the error of a single refresh whose key is missing."""
    if not result.results[0].number:
        raise KvonceError("the key does not exist or has expired", "NOT_FOUND", "not_applied")


def is_get(op: Op) -> bool:
    return "get" in op._json


def is_ephemeral(op: Op) -> bool:
    return bool(op._json.get("put", {}).get("ephemeral"))


def check_txn(
    compare: Iterable[Compare], then: Iterable[Op], otherwise: Iterable[Op]
) -> tuple[list[Compare], list[Op], list[Op]]:
    txn = _to_list("compare", compare, Compare), _to_list("then", then, Op), _to_list("otherwise", otherwise, Op)
    if not any(txn):
        raise invalid("the transaction is empty; give at least one comparison or operation")
    return txn


def encode_txn(compare: Iterable[Compare], then: Iterable[Op], otherwise: Iterable[Op]) -> bytes:
    return dump_json(_encode_branches(*check_txn(compare, then, otherwise)))


def message_txn(compare: Iterable[Compare], then: Iterable[Op], otherwise: Iterable[Op], record_failed: bool) -> Json:
    """Return the fields with which `process` and `complete` carry a transaction."""
    txn = _encode_branches(compare, then, otherwise)
    if not to_flag("record_failed", record_failed) and txn["else"]:
        raise invalid("otherwise needs record_failed=True, because a failed comparison would reject the transaction")
    return {"txn": txn, "record_failed": record_failed} if any(txn.values()) else {}


def _encode_branches(compare: Iterable[Compare], then: Iterable[Op], otherwise: Iterable[Op]) -> Json:
    return {
        "compare": [item._json for item in _to_list("compare", compare, Compare)],
        "then": [item._json for item in _to_list("then", then, Op)],
        "else": [item._json for item in _to_list("otherwise", otherwise, Op)],
    }


def parse_txn(response: httpx.Response) -> TxnResult:
    return read_txn(response.json())


def read_txn(fields: Json) -> TxnResult:
    results = tuple(_parse_result(result) for result in read(fields, "ops", list))
    return TxnResult(read(fields, "succeeded", bool), results, read(fields, "revision", int))


def _parse_result(fields: Json) -> OpResult:
    number, deleted, length = (read(fields, name, int) for name in ("number", "deleted", "length"))
    entry = parse_entry(fields["previous"]) if "previous" in fields else None
    return OpResult(entry, number, deleted, length, read_optional_bytes(fields, "key"))


def _to_list(name: str, items: object, kind: type[T]) -> list[T]:
    if not isinstance(items, Iterable):
        raise invalid(f"{name} must be a list of {kind.__name__}, not {type(items).__name__}")
    members = list(items)
    for index, item in enumerate(members):
        if not isinstance(item, kind):
            raise invalid(f"{name}[{index}] must be built with kvonce.{kind.__name__}, not {type(item).__name__}")
    return members


def _key_field(key: Data) -> Json:
    return bytes_field("key", to_key("key", key))


def _prefix_field(prefix: Data) -> Json:
    encoded = to_bytes("prefix", prefix)
    if not encoded.endswith(b"/"):
        raise invalid('the prefix of put_next must end in "/"')
    return bytes_field("prefix", encoded)


def _data_field(name: str, data: Data) -> Json:
    return bytes_field(name, to_bytes(name, data))


def _unsigned_field(name: str, number: int) -> Json:
    return {name: to_integer(name, number, 0, 2**64 - 1)}
