"""The middleware's errors, and the stored form of responses, as in Go's client/internal/httponce."""

import base64
import hashlib
import http.client
import io
import re
import zlib

from .._errors import InvalidArgumentError, KvonceError, Outcome
from .._stored_response import Headers, Problem, Response
from .request_identity import canonical_name, first_of, values_of

_OMITTED = "idempotent-without"  # lists the headers that a replay must not have
_PRIVATE = ("set-cookie", "connection", "keep-alive", "upgrade")
# All languages recognize a response that was too large by this text, so it must not change.
_STORED_GONE = "the request was done before, and its answer is no longer kept"
_WINDOW_BITS = {"gzip": 31, "deflate": 15}


def gone(headers: Headers) -> Problem:
    detail = "the request was already applied, but its response is no longer stored"
    return Problem(410, "ANSWER_GONE", detail, "applied", headers)


# The status, detail and Retry-After for a request that did not run, by error code.
_REJECTIONS = {
    "IN_PROGRESS": (409, "the request is still in progress; retry later", "1"),
    "UNCERTAIN": (409, "an earlier attempt may have taken effect; an operator must resolve the request", "60"),
    "DEAD": (422, "the request was permanently rejected", ""),
    "KEY_TOO_LONG": (414, "the path is too long to record", ""),
}


def rejection(error: KvonceError) -> Problem:
    """Describe why a request did not run. The error's own text would reveal the cluster's addresses."""
    if error.code in _REJECTIONS:
        status, detail, delay = _REJECTIONS[error.code]
    elif isinstance(error, InvalidArgumentError):  # a 4xx status would make the sender drop the request
        status, detail, delay = 503, "the service's idempotency middleware is misconfigured; retry later", "60"
    elif error.outcome == "unknown":
        status, detail, delay = 504, "the outcome is unknown; retry with the same key", "1"
    else:
        status, detail, delay = 503, "this attempt was not executed; retry later", "1"
    outcome: Outcome = "unknown" if error.outcome == "unknown" else "refused"
    return Problem(status, error.code, detail, outcome, [("retry-after", delay)] if delay else [])


def record(response: Response, limit: int) -> bytes:
    """Return the response in HTTP/1.1 format. If its body exceeds the limit, keep only a digest."""
    if response.exceeds(limit):
        digest = f"sha-256=:{base64.b64encode(response.digest or hashlib.sha256(response.body).digest()).decode()}:"
        response = Problem(410, "ANSWER_GONE", _STORED_GONE, "applied", [("repr-digest", digest)]).response()
    response = response.framed()
    headers = [(name, value) for name, value in response.headers if name not in _PRIVATE]
    if response.body and not values_of(headers, "content-type"):  # Go would guess one
        headers.append((_OMITTED, "Content-Type"))
    lines = [f"HTTP/1.1 {response.status} {http.client.responses.get(response.status, '')}"]
    # The server has not validated the headers yet, and a line break would add one to the replay.
    lines += [re.sub("[\r\n]", " ", f"{canonical_name(name)}: {value}") for name, value in headers]
    return "\r\n".join([*lines, "", ""]).encode("latin-1") + response.body


def replay(stored: bytes, request: Headers) -> Response:
    """Return the stored response in a coding that the request accepts, or raise Problem."""
    head = re.match(rb"HTTP/1\.[01] (\d{3})[^\r]*\r\n((?:[^\r]+\r\n)*)\r\n", stored)
    if not head:  # an operator supplied the result
        return Response(200, [], stored)
    lines = (line.partition(":") for line in head[2].decode("latin-1").split("\r\n")[:-1])
    headers = [(name.lower(), value.strip(" \t")) for name, _, value in lines if name.lower() != _OMITTED]
    status, body = int(head[1]), stored[head.end() :]
    if status == 410 and _STORED_GONE.encode() in body:
        raise gone([header for header in headers if header[0] == "repr-digest"])
    if values_of(headers, "transfer-encoding"):  # Go stores a response with trailers this way
        body = _join_chunks(io.BytesIO(body))
    coding = first_of(headers, "content-encoding").lower()
    if coding in ("", "identity") or _accepts(request, coding):
        return Response(status, headers, body)
    try:
        decoded = zlib.decompress(body, _WINDOW_BITS[coding])
    except (KeyError, zlib.error):
        detail = f"the request was already applied; retry with Accept-Encoding: {coding} to get its response"
        raise Problem(406, "ANSWER_ENCODED", detail, "applied") from None
    return Response(status, [header for header in headers if header[0] != "content-encoding"], decoded)


def _join_chunks(stream: io.BytesIO) -> bytes:
    chunks = []
    while size := int(stream.readline(), 16):
        chunks.append(stream.read(size + 2)[:-2])
    return b"".join(chunks)


def _accepts(request: Headers, coding: str) -> bool:
    elements = ",".join(values_of(request, "accept-encoding")).lower().replace(" ", "").split(",")
    accepted = {element.partition(";")[0]: not re.search(r";q=0(\.0*)?$", element) for element in elements}
    return accepted.get(coding, accepted.get("*", False))
