"""A message and the options with which `once` processes it."""

import hashlib
from collections.abc import Callable
from typing import Self, TypedDict

import httpx

from .._encoding import (
    Data,
    Duration,
    Json,
    bytes_field,
    dump_json,
    escape,
    read,
    to_bytes,
    to_flag,
    to_integer,
    to_key,
    to_milliseconds,
    to_seconds,
)
from .._errors import KvonceError, checking_key, invalid
from .._fingerprint import Digest
from .._key_check import require_identifying
from .._result import Codec, Serializer
from .._store.cluster import Cluster, Request

COMPLETED = ("processed", "duplicate", "duplicate_result_gone")

# A larger body could exceed the default request size limit, and no dead letter would store all of it.
_MAX_SENT_BODY_BYTES = 1 << 20
_MAX_NUMERIC_WINDOW = 90 * 86400  # a higher number is probably in milliseconds


class OnceOptions(TypedDict, total=False):
    """Options of `once`. None selects the default.

    Attributes:
        lease: How long a crashed worker blocks the message. It is renewed while the function runs,
            and lengthened to at most 45 s while the cluster is too slow for it.
        idempotency_window: How long the downstream system deduplicates `Attempt.idempotency_key`.
        rerunnable: The function is safe to run again after a failure or crash.
        wait: How long a duplicate waits for a concurrent attempt. Defaults to the timeout.
        timeout: Bounds each call to the cluster, but not the function.
        max_attempts: Dead-letters the message after this many failures that are safe to retry.
        max_crashes: Dead-letters the message after it has ended its process this often. The process
            must run one message at a time.
        shield: Once the function has started, cancelling the caller does not cancel it.
        result_type: The type of the result, in place of the function's return annotation.
        serializer: Stores the result in a format of your choice, in place of JSON.
    """

    lease: Duration | None
    idempotency_window: Duration | None
    rerunnable: bool
    wait: Duration | None
    timeout: Duration | None
    max_attempts: int | None
    max_crashes: int | None
    shield: bool
    result_type: object
    serializer: Serializer | None


class Policy:
    """The validated consumer name and options."""

    def __init__(self, cluster: Cluster, consumer: Data, options: OnceOptions) -> None:
        for name in options.keys() - OnceOptions.__annotations__.keys():
            raise TypeError(f"once() got an unexpected keyword argument {name!r}")
        lease, window, wait = options.get("lease"), options.get("idempotency_window"), options.get("wait")
        self.cluster = cluster
        self.consumer = to_key("consumer", consumer)
        self.timeout = cluster.timeout_or_default(options.get("timeout"))
        self.wait = self.timeout if wait is None else to_seconds("wait", wait, allow_zero=True)
        self.lease_ms = 0 if lease is None else to_milliseconds("lease", lease)
        self.window_ms = 0 if window is None else to_milliseconds("idempotency_window", window, allow_zero=True)
        if isinstance(window, int | float) and window > _MAX_NUMERIC_WINDOW:
            raise invalid(
                f"idempotency_window is in seconds, not milliseconds, so {window} is {window / 86400:.0f} days; "
                "pass a timedelta for a window of more than 90 days"
            )
        self.rerunnable = to_flag("rerunnable", options.get("rerunnable", False))
        if self.rerunnable and window is not None:
            raise invalid("rerunnable and idempotency_window exclude each other; pass one of them")
        limit = options.get("max_attempts")
        self.max_attempts = 0 if limit is None else to_integer("max_attempts", limit, 0)
        crashes = options.get("max_crashes")
        self.max_crashes = 0 if crashes is None else to_integer("max_crashes", crashes, 0)
        self.shield = to_flag("shield", options.get("shield", False))
        self._options = options

    def codec(self, fn: Callable[..., object]) -> Codec:
        return Codec(fn, self._options.get("result_type"), self._options.get("serializer"))


class PrivateKey(bytes):
    """A message key that contains a secret. Logs show its label instead."""

    label: bytes

    def __new__(cls, key: bytes, label: bytes) -> Self:
        self = super().__new__(cls, key)
        self.label = label
        return self


class Message:
    """One delivery of a message."""

    def __init__(self, policy: Policy, key: object, body: object, fingerprint: object) -> None:
        self.policy = policy
        with checking_key():
            self.key = to_key("key", key)
            require_identifying("key", self.key)
        self.alone = False  # whether the process runs no other function
        self.label = key.label if isinstance(key, PrivateKey) else self.key  # for logs
        self.content_fields = _content_fields(body, fingerprint)
        self.body_field = {name: value for name, value in self.content_fields.items() if name != "fingerprint"}

    def target(self, call: str) -> str:
        return f"/v1/inbox/{call}/{escape(self.policy.consumer)}/{escape(self.key)}"

    def request(self, call: str, fields: Json, *, protected: bool) -> Request[Json]:
        return Request("inbox", "POST", self.target(call), parse_decision, dump_json(fields), protected=protected)

    def begin_fields(self, owner: str, lease_ms: int) -> Json:
        external = {} if self.policy.rerunnable else {"external": True, "span_ms": self.policy.window_ms}
        alone = {"alone": True} if self.alone else {}
        return {"owner": owner, "lease_ms": lease_ms} | external | alone | self.content_fields

    def downstream_key(self) -> str:
        """Derive the key as the cluster does (inbox.Key.Downstream), which omits it if rerunnable."""
        user_scope = b"\0"
        name = b"kvonce downstream 1\0" + user_scope + with_length(self.policy.consumer) + with_length(self.key)
        return "kvonce-" + hashlib.sha256(name).hexdigest()[:32]


def parse_decision(response: httpx.Response) -> Json:
    fields: Json = response.json()
    if read(fields, "status", str) == "granted":
        for name in ("fence", "attempts", "lease_ms"):
            read(fields, name, int)
    return fields


def check_completed(response: Json) -> Json:
    if read(response, "status", str) not in COMPLETED:
        text = f"the cluster responded with the unknown message status {response['status']!r}; upgrade this client"
        raise KvonceError(text, "UNKNOWN_STATUS", "unknown", status=200)
    return response


def _content_fields(body: object, fingerprint: object) -> Json:
    fields: Json = {}
    if body is not None:
        payload = to_bytes("body", body)
        if len(payload) <= _MAX_SENT_BODY_BYTES:
            fields = bytes_field("body", payload)
        elif fingerprint is None:
            fingerprint = payload  # gives the fingerprint that the cluster would compute
    if isinstance(fingerprint, Digest):
        fields["fingerprint"] = fingerprint.hex()
    elif fingerprint is not None:
        fields["fingerprint"] = hashlib.sha256(to_bytes("fingerprint", fingerprint)).hexdigest()
    return fields


def with_length(data: bytes) -> bytes:
    """Prefix the data with its length as an unsigned varint."""
    prefix, length = bytearray(), len(data)
    while length >= 0x80:
        prefix.append(length & 0x7F | 0x80)
        length >>= 7
    return bytes([*prefix, length]) + data
