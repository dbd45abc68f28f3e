"""Validation of arguments, and their encoding in URLs, headers and JSON."""

import base64
import binascii
import json
import math
import re
from datetime import timedelta
from typing import Any, TypeVar
from urllib.parse import quote

from ._errors import invalid

T = TypeVar("T")
Data = str | bytes | bytearray | memoryview
Duration = float | timedelta
Json = dict[str, Any]

_MAX_KEY_BYTES = 64 << 10  # the highest possible max_key_bytes setting
_MAX_SECONDS = 100 * 365 * 24 * 3600


def to_bytes(name: str, data: object) -> bytes:
    if isinstance(data, bytes | bytearray | memoryview):
        return bytes(data)
    if not isinstance(data, str):
        raise invalid(f"{name} must be str or bytes, not {type(data).__name__}")
    try:
        return data.encode()
    except UnicodeEncodeError as error:
        raise invalid(f"{name} has a lone surrogate at index {error.start}; pass bytes instead") from None


def to_key(name: str, data: object) -> bytes:
    key = to_bytes(name, data)
    if not key:
        raise invalid(f"{name} is empty")
    if key in (b".", b".."):
        raise invalid(f"{name} must not be {key.decode()!r}, which HTTP clients and proxies remove from a URL")
    if len(key) > _MAX_KEY_BYTES:
        raise invalid(f"{name} has {len(key)} bytes; no cluster accepts more than {_MAX_KEY_BYTES}")
    return key


def to_integer(name: str, number: object, minimum: int = -(2**63), maximum: int = 2**63 - 1) -> int:
    if not isinstance(number, int) or isinstance(number, bool):
        raise invalid(f"{name} must be an int, not {type(number).__name__}")
    if not minimum <= number <= maximum:
        raise invalid(f"{name} must be from {minimum} to {maximum}")
    return int(number)


def to_flag(name: str, flag: object) -> bool:
    if not isinstance(flag, bool):
        raise invalid(f"{name} must be True or False, not {type(flag).__name__}")
    return flag


def to_seconds(name: str, duration: object, *, allow_zero: bool = False) -> float:
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if not isinstance(seconds, int | float) or isinstance(seconds, bool):
        raise invalid(f"{name} must be a number of seconds or a timedelta, not {type(duration).__name__}")
    if not 0 <= seconds <= _MAX_SECONDS or (seconds == 0 and not allow_zero):
        lowest = "at least 0" if allow_zero else "more than 0"
        raise invalid(f"{name} must be {lowest} seconds and at most 100 years, not {seconds}")
    return float(seconds)


def to_milliseconds(name: str, duration: object, *, allow_zero: bool = False) -> int:
    seconds = to_seconds(name, duration, allow_zero=allow_zero)
    # To the cluster, 0 means "none" or "the default", so a short duration must not become 0.
    # Rounding up matches the TypeScript client; the inner round removes floating-point error.
    return max(1, math.ceil(round(seconds * 1000, 3))) if seconds else 0


def idempotency_header(key: object) -> str:
    if not isinstance(key, str) or not re.fullmatch(r"[ -~]{1,255}", key):
        raise invalid("idempotency_key must be a str of 1 to 255 printable ASCII characters")
    # For these characters, a JSON string is also an RFC 8941 string.
    return json.dumps(key) if re.search(r'[ "\\]', key) else key


def escape(data: bytes) -> str:
    """Escape slashes too, so that nothing on the way can normalize a key such as a/../b."""
    return quote(data, safe="")


def dump_json(value: object) -> bytes:
    text = json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
    return text.encode(errors="backslashreplace")  # turns a lone surrogate into its JSON escape


def bytes_field(name: str, data: bytes) -> Json:
    """Use the shorter of text and base64: escaped text can be six times the size of the data."""
    try:
        text = data.decode()
        if len(dump_json(text)) <= 4 * math.ceil(len(data) / 3) + len('_base64""'):
            return {name: text}
    except UnicodeDecodeError:
        pass
    return {f"{name}_base64": base64.b64encode(data).decode()}


def read_bytes(fields: Json, name: str) -> bytes:
    text = fields.get(name)
    if isinstance(text, str):
        return text.encode()
    return binascii.a2b_base64(read(fields, f"{name}_base64", str), strict_mode=True)


def read_optional_bytes(fields: Json, name: str) -> bytes | None:
    return read_bytes(fields, name) if name in fields or f"{name}_base64" in fields else None


def read(fields: object, name: str, kind: type[T]) -> T:
    """Return a field of a response. Raise ValueError if it is missing or has another type."""
    value = fields.get(name) if isinstance(fields, dict) else None
    if not isinstance(value, kind):
        raise ValueError(f"the field {name} is missing or invalid")
    return value
