"""The sizes above which no node reads a request.

A node closes the connection while such a request is being sent, which would look like an outage.
"""

from .._errors import KvonceError, Outcome

_MAX_TARGET_BYTES = 256 << 10  # a node's limit on the request line and the headers
_MAX_BODY_BYTES = 6 << 20  # the highest possible max_request_bytes setting


def check_size(target: str, body: bytes | None, outcome: Outcome) -> None:
    """Raise the error with which a node rejects a smaller excess, so that callers treat both alike."""
    body_size = len(body or b"")
    if len(target) > _MAX_TARGET_BYTES:
        text = f"the request's URL has {len(target)} bytes; no cluster accepts more than {_MAX_TARGET_BYTES}"
    elif body_size > _MAX_BODY_BYTES:
        text = f"the request's body has {body_size} bytes; no cluster accepts more than {_MAX_BODY_BYTES}"
    else:
        return
    raise KvonceError(text, "REQUEST_TOO_LARGE", outcome, status=413)
