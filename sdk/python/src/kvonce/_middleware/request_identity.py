"""The message key and fingerprint of an HTTP request, computed as in Go's client/internal/httponce.

Text in this module has one character per byte (Latin-1), so that any request can be represented.
"""

import hashlib
import json
import re
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from urllib.parse import quote, quote_plus, unquote

from .._inbox.message import with_length
from .._key_check import UNSET
from .._stored_response import Headers

_DECIDING = ("If-Match", "If-None-Match", "If-Modified-Since", "If-Unmodified-Since", "Content-Range")
_DECIDING_METHOD = ("X-Http-Method-Override", "Destination", "Overwrite", "Depth")
_MAX_PATH_BYTES = 1024
_MAX_MESSAGE_KEY_BYTES = 4096
_MAX_JSON_DEPTH = 100


def values_of(headers: Headers, name: str) -> list[str]:
    return [value for header, value in headers if header == name]


def first_of(headers: Headers, name: str) -> str:
    return next(iter(values_of(headers, name)), "")


def placeholder_in(principal: str) -> tuple[str, bool]:
    """Return the part of a principal that looks like an unset variable, or "", and whether there is nothing else.

    Names and addresses may contain such a word, so beside other text it counts only as a whole
    field, as in "user:None".
    """
    words = re.findall(r"[0-9A-Za-z\x80-\U0010ffff]+", principal)
    only = bool(words) and all(word in UNSET for word in words)
    parts = re.split("[:/|]", principal) + (words if only else [])
    return next((part for part in parts if part in UNSET), ""), only


def canonical_name(header: str) -> str:
    return "-".join(word.capitalize() for word in header.split("-"))


@dataclass(frozen=True)
class Request:
    method: str
    path: str  # as it was sent
    query: str
    headers: Headers

    def idempotency_key(self) -> str:
        """Return the header's key, or "" if it is absent. Raise ValueError if it is malformed."""
        values = values_of(self.headers, "idempotency-key")
        if not values:
            return ""
        if quoted := re.fullmatch(r'"((?:[ !#-\[\]-~]|\\["\\])*)"', values[0]):
            key = re.sub(r"\\(.)", r"\1", quoted[1])
        else:
            key = values[0] if re.fullmatch(r"[!#-\[\]-~]+", values[0]) else ""
        if len(values) > 1 or not 0 < len(key) <= 255:
            advice = 'quote a key that contains spaces, as in "order 9527"'
            raise ValueError(f"Idempotency-Key must appear once, with 1 to 255 ASCII characters; {advice}")
        if key in UNSET:
            raise ValueError(f"Idempotency-Key {key} looks like an unset variable; give each request a unique key")
        return key

    def message_key(self, principal: str, key: str) -> bytes:
        path = self._canonical_path()
        if len(path) > _MAX_PATH_BYTES:
            path = hashlib.sha256(path.encode("latin-1")).hexdigest()
        return b"request " + _netstrings(principal.encode(), self.method.encode(), path.encode("latin-1"), key.encode())

    def identity(self, body: bytes, deciding: Iterable[str], *, with_method: bool) -> bytes:
        """Return what a request has in common with its retries, however they are encoded."""
        content = _canonical_content(self.headers, body)
        content = _joined(self.method, content) if with_method else content
        parts = [self._canonical_path(), _canonical_query(self.query), content]
        for name in (*_DECIDING, *_DECIDING_METHOD, *deciding):
            if values := values_of(self.headers, name.lower()):
                parts += [canonical_name(name), ", ".join(values)]
        return _joined(*parts).encode("latin-1")

    def _canonical_path(self) -> str:
        segments = self.path.split("/")
        for i, segment in enumerate(segments):
            with suppress(ValueError):
                segments[i] = quote(_unescape(segment), safe="!$&'()*+,;=:@[]", encoding="latin-1")
        return "/".join(segments)


def custom_message_key(principal: str, key: str) -> bytes:
    """Keep the key unchanged if possible, so that an operator can look it up. Others end in a comma."""
    name = b"key " + _netstrings(principal.encode(), key.encode()) if principal or key.endswith(",") else key.encode()
    if len(name) > _MAX_MESSAGE_KEY_BYTES:
        return b"sha256 " + _netstrings(hashlib.sha256(name).hexdigest().encode())
    return name


def _netstrings(*parts: bytes) -> bytes:
    return b"".join(b"%d:%b," % (len(part), part) for part in parts)


def _joined(*parts: str) -> str:
    return b"".join(with_length(part.encode("latin-1")) for part in parts).decode("latin-1")


def _unescape(text: str) -> str:
    if re.search("%(?![0-9A-Fa-f]{2})", text):
        raise ValueError("invalid percent-encoding")
    return unquote(text, "latin-1")


def _parse_pair(pair: str) -> tuple[str, str]:
    name, _, value = pair.replace("+", " ").partition("=")
    return _unescape(name), _unescape(value)


def _encode_pairs(pairs: Iterable[tuple[str, str]]) -> list[str]:
    ordered = sorted(pairs, key=lambda pair: pair[0])
    return ["=".join(quote_plus(text, encoding="latin-1") for text in pair) for pair in ordered]


def _canonical_query(query: str) -> str:
    try:
        return "&".join(pair.removesuffix("=") for pair in _encode_pairs(map(_parse_pair, query.split("&"))))
    except ValueError:
        return query


def _canonical_content(headers: Headers, body: bytes) -> str:
    content_type, content = first_of(headers, "content-type"), body.decode("latin-1")
    media_type = content_type.partition(";")[0].strip().lower()
    with suppress(ValueError, RecursionError):  # a body that is invalid for its type is compared as it is
        if media_type == "application/x-www-form-urlencoded" and ";" not in content:
            content = _joined("&".join(_encode_pairs(map(_parse_pair, filter(None, content.split("&"))))))
        elif media_type == "multipart/form-data":
            content = _canonical_multipart(content, _parameter(content_type, "boundary"))
        elif media_type == "application/json" or media_type.endswith("+json"):
            text = body.decode("utf-8-sig")
            value = json.loads(text, parse_int=_Number, parse_float=_Number, object_pairs_hook=tuple)
            content = _canonical_json(value, 1).encode().decode("latin-1")
    return _joined(media_type, first_of(headers, "content-encoding"), content)


def _parameter(header: str, name: str) -> str:
    for key, quoted, bare in re.findall(r';\s*([\w*-]+)=(?:"((?:\\.|[^"\\])*)"|([^;\s]*))', header):
        if key.lower() == name:
            return str(re.sub(r'\\(["\\])', r"\1", quoted) or bare)
    return ""


def _canonical_multipart(body: str, boundary: str) -> str:
    _, *parts, last = ("\r\n" + body).split("\r\n--" + boundary)
    if not boundary or not last.startswith("--"):
        raise ValueError("the form has no final boundary")
    fields, files = [], []
    for part in parts:
        head, content = part.split("\r\n\r\n", 1)
        headers = {name.lower(): value.strip() for name, value in re.findall(r"\r\n([\w-]+):([^\r]*)", head)}
        name, filename = (_parameter(headers.get("content-disposition", ""), p) for p in ("name", "filename"))
        if not name or not head.startswith("\r\n"):
            raise ValueError("the form has a malformed part")
        if filename:
            digest = hashlib.sha256(content.encode("latin-1")).digest().decode("latin-1")
            files.append((name, filename.rpartition("/")[2], headers.get("content-type", ""), digest))
        else:
            fields.append((name, content))
    files.sort(key=lambda file: file[0])
    return _joined("&".join(_encode_pairs(fields)), *(text for file in files for text in file))


class _Number(str):
    """A JSON number as it was written. Rounding could make different documents equal."""


def _canonical_json(value: object, depth: int) -> str:
    """Remove white space and needless escapes, and sort fields. An object is a tuple of its fields."""
    if not isinstance(value, list | tuple):
        return value if isinstance(value, _Number) else json.dumps(value, ensure_ascii=False, allow_nan=False)
    if depth > _MAX_JSON_DEPTH or (isinstance(value, tuple) and len(dict(value)) < len(value)):
        raise ValueError("the document is too deep, or repeats a name")
    if isinstance(value, list):
        return "[" + ",".join(_canonical_json(element, depth + 1) for element in value) + "]"
    fields = sorted(value, key=lambda field: field[0].encode("utf-16-be"))
    return "{" + ",".join(f"{_canonical_json(k, depth)}:{_canonical_json(v, depth + 1)}" for k, v in fields) + "}"
