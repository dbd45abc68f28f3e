"""The flows of the key-value operations."""

import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from typing import TypeVar

import httpx

from .._encoding import (
    Data,
    Duration,
    escape,
    read,
    to_bytes,
    to_flag,
    to_integer,
    to_key,
    to_milliseconds,
)
from .._entry import Entry, parse_entry
from .._errors import KvonceError, invalid
from .._txn import (
    Compare,
    Op,
    TxnResult,
    check_refreshed,
    check_txn,
    encode_txn,
    expecting,
    is_ephemeral,
    is_get,
    parse_txn,
)
from .client_write import send_write
from .cluster import Cluster, Request
from .flow import Flow

T = TypeVar("T")

# Most reverse listings want only the last few keys, so their pages start small and grow.
_REVERSE_GROWTH = 10

# A raw value with its metadata in headers.
_ACCEPT_VALUE = {"Accept": "application/vnd.kvonce.value"}


def get(cluster: Cluster, key: Data, timeout: Duration | None) -> Flow[Entry | None]:
    parse = partial(_parse_get, to_key("key", key))
    try:
        return (yield from _read(cluster, _path("kv", key), parse, timeout, _ACCEPT_VALUE))
    except KvonceError as error:
        if error.code == "NOT_FOUND":
            return None
        raise


class Listing:
    """The position of a listing. It validates its arguments before the first page is requested."""

    def __init__(
        self,
        cluster: Cluster,
        prefix: Data,
        start: Data,
        start_after: Data | None,
        end: Data,
        keys_only: bool,
        reverse: bool,
        timeout: Duration | None,
    ) -> None:
        self.done = False
        self._cluster = cluster
        self._prefix = to_bytes("prefix", prefix)
        self._start = to_bytes("start", start)
        self._end = to_bytes("end", end)
        self._keys_only = to_flag("keys_only", keys_only)
        self._reverse = to_flag("reverse", reverse)
        if start_after is not None:
            if self._start or self._reverse:
                raise invalid("start_after cannot be combined with start or reverse; resume a reverse listing with end")
            after = to_bytes("start_after", start_after)
            if after and not after.startswith(self._prefix):
                raise invalid("start_after must be a whole key that starts with the prefix")
            self._start = after + b"\0"
        self._reverse_limit = _REVERSE_GROWTH
        self._timeout = cluster.timeout_or_default(timeout)

    def next_page(self) -> Flow[list[Entry]]:
        query = f"prefix={escape(self._prefix)}&start={escape(self._start)}&keys_only={int(self._keys_only)}"
        query += f"&end={escape(self._end)}" if self._end else ""
        query += f"&reverse=1&limit={self._reverse_limit}" if self._reverse else ""
        entries, more = yield from _read(self._cluster, f"/v1/kv?{query}", self._parse, self._timeout)
        if more and self._reverse:
            self._end, self._reverse_limit = entries[-1].key, _REVERSE_GROWTH * len(entries)
        elif more:
            self._start = entries[-1].key + b"\0"
        self.done = not more
        return entries

    def _parse(self, response: httpx.Response) -> tuple[list[Entry], bool]:
        page = response.json()
        entries = [parse_entry(fields, keys_only=self._keys_only) for fields in read(page, "keys", list)]
        if "next" in page and not entries:
            raise ValueError("an empty page has a successor")
        return entries, "next" in page


@dataclass(frozen=True)
class Write:
    """One write, with the options that all writes share."""

    cluster: Cluster
    idempotency_key: str | None
    timeout: Duration | None

    def put(self, key: Data, value: Data, ttl: Duration | None, keep_ttl: bool) -> Flow[int]:
        if to_flag("keep_ttl", keep_ttl):
            return (yield from self.txn([], [Op.put(key, value, ttl=ttl, keep_ttl=True)], [])).revision
        query = "" if ttl is None else f"?ttl={to_milliseconds('ttl', ttl)}ms"
        return (yield from self._send("PUT", _path("kv", key) + query, _parse_revision, to_bytes("value", value)))

    def refresh(self, key: Data, ttl: Duration) -> Flow[None]:
        body = encode_txn([], [Op.refresh(key, ttl)], [])
        check_refreshed((yield from self._send("POST", "/v1/txn", parse_txn, body, conditional=True)))

    def delete(self, key: Data) -> Flow[int]:
        return self._send("DELETE", _path("kv", key), _parse_revision)

    def increment(self, key: Data, by: int, minimum: int | None) -> Flow[int]:
        query = f"?by={to_integer('by', by)}" + ("" if minimum is None else f"&min={to_integer('min', minimum)}")
        return self._send("POST", _path("incr", key) + query, lambda response: read(response.json(), "value", int))

    def compare_and_swap(
        self, key: Data, expected: Data | None, value: Data, ttl: Duration | None, keep_ttl: bool
    ) -> Flow[bool]:
        result = yield from self.txn([expecting(key, expected)], [Op.put(key, value, ttl=ttl, keep_ttl=keep_ttl)], [])
        return result.succeeded

    def txn(self, compare: Iterable[Compare], then: Iterable[Op], otherwise: Iterable[Op]) -> Flow[TxnResult]:
        compare, then, otherwise = check_txn(compare, then, otherwise)
        operations = then + otherwise
        if any(map(is_ephemeral, operations)):  # it would belong to the shared registration
            raise invalid("an ephemeral key needs a session")
        body = encode_txn(compare, then, otherwise)
        if self.idempotency_key is None and all(map(is_get, operations)):
            return self._read_txn(body, conditional=bool(compare))
        return self._send("POST", "/v1/txn", parse_txn, body, conditional=bool(compare))

    def _read_txn(self, body: bytes, *, conditional: bool) -> Flow[TxnResult]:
        """Send a transaction that changes nothing, and that the cluster therefore need not remember."""
        self.cluster.check_open()
        timeout = self.cluster.timeout_or_default(self.timeout)
        deadline = time.monotonic() + timeout
        read_only = Request("read", "POST", "/v1/txn", parse_txn, body, commits=True)
        try:
            return (yield from self.cluster.call(read_only, timeout))
        except KvonceError as error:
            if error.code != "IDEMPOTENCY_KEY_REQUIRED":  # from a node of 0.11.0
                raise
        write = Request("write", "POST", "/v1/txn", parse_txn, body)
        return (yield from send_write(self.cluster, write, None, deadline - time.monotonic(), conditional=conditional))

    def _send(
        self,
        method: str,
        target: str,
        parse: Callable[[httpx.Response], T],
        body: bytes = b"",
        *,
        conditional: bool = False,
    ) -> Flow[T]:
        self.cluster.check_open(self.idempotency_key)
        timeout = self.cluster.timeout_or_default(self.timeout)
        write = Request("write", method, target, parse, body)
        return send_write(self.cluster, write, self.idempotency_key, timeout, conditional=conditional)


def _read(
    cluster: Cluster,
    target: str,
    parse: Callable[[httpx.Response], T],
    timeout: Duration | None,
    headers: dict[str, str] | None = None,
) -> Flow[T]:
    cluster.check_open()
    request = Request("read", "GET", target, parse, headers=headers or {})
    return cluster.call(request, cluster.timeout_or_default(timeout))


def _path(route: str, key: Data) -> str:
    return f"/v1/{route}/{escape(to_key('key', key))}"


def _parse_get(key: bytes, response: httpx.Response) -> Entry:
    headers = response.headers
    ttl_ms = headers.get("Kvonce-Ttl-Ms")
    return Entry(
        key=key,
        value=response.content,
        version=int(headers.get("Kvonce-Version", "")),
        create_revision=int(headers.get("Kvonce-Create-Revision", "")),
        mod_revision=int(headers.get("Kvonce-Mod-Revision", "")),
        ttl=int(ttl_ms) / 1000 if ttl_ms else None,
    )


def _parse_revision(response: httpx.Response) -> int:
    return int(response.headers.get("Kvonce-Revision", ""))
