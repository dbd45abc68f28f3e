"""Conversion of error responses and network failures to exceptions."""

import re
import ssl
from typing import get_args

import httpx

from .. import _errors as errors
from .._encoding import Json, read, read_optional_bytes
from .._errors import Action, KvonceError, Outcome

# Generated from internal/wire/codes/table.go by `go generate ./...`. Do not edit this list.
_CLASSES: dict[str, type[KvonceError]] = {
    "IDEMPOTENCY_KEY_REUSED": errors.ConflictError,
    "ANSWER_GONE": errors.ResultUnavailableError,
    "LOCK_LOST": errors.LockLostError,
    "LOCK_HELD": errors.LockHeldError,
    "UNAUTHENTICATED": errors.AuthError,
    "NOT_ALLOWED": errors.AuthError,
    "IN_PROGRESS": errors.InProgressError,
    "CONFLICT": errors.ConflictError,
    "UNCERTAIN": errors.UncertainError,
    "FENCED": errors.LeaseLostError,
}
_CLASSES_BY_STATUS: dict[int, type[KvonceError]] = {
    400: errors.InvalidArgumentError,
    401: errors.AuthError,
    403: errors.AuthError,
    503: errors.UnavailableError,
}
# A node of version 0.11.0 reports what it does not know as INVALID_ARGUMENT, with one of these texts.
_UNKNOWN_COMMAND_OF_0_11_0 = re.compile(
    r'has an unknown field ".*"; valid fields: |^unknown query parameter "| of an unknown kind$'
)
_TOO_OLD = "a node is too old for this operation; upgrade all nodes, and remove any limit on the feature level"


def parse_problem(response: httpx.Response) -> KvonceError:
    """Return the error that a node reported. Raise ValueError if the response is not from a node."""
    return read_problem(response.json(), response.status_code)


def read_problem(fields: Json, status: int) -> KvonceError:
    code, reported = read(fields, "code", str), read(fields, "outcome", str)
    outcome: Outcome = fields["outcome"] if reported in get_args(Outcome) else "unknown"
    action: Action = fields["action"] if fields.get("action") in get_args(Action) else "retry"
    delay = fields.get("retry_after_ms")
    detail = str(fields.get("detail") or code)
    if code == "INVALID_ARGUMENT" and _UNKNOWN_COMMAND_OF_0_11_0.search(detail):
        code, detail = "UNKNOWN_COMMAND", f"{_TOO_OLD} ({detail})"
    default = errors.OutcomeUnknownError if outcome == "unknown" else _CLASSES_BY_STATUS.get(status)
    error = (_CLASSES.get(code) or default or KvonceError)(
        detail,
        code,
        outcome,
        status=status,
        action=action,
        retry_after=delay / 1000 if isinstance(delay, int) else None,
    )
    error.key = read_optional_bytes(fields, "key")
    error.stopped = fields.get("stopped") is True
    return error


def tls_rejection(error: BaseException | None) -> ssl.SSLError | None:
    """Find a TLS error that a retry would only repeat, as opposed to a broken connection."""
    while error is not None:
        if isinstance(error, ssl.SSLError):
            reason = getattr(error, "reason", None) or ""
            if any(word in reason for word in ("CERTIFICATE", "UNKNOWN_CA", "WRONG_VERSION", "PROTOCOL_VERSION")):
                return error
        # httpcore clears __cause__, but keeps the original exception as its argument.
        error = error.__cause__ or next((arg for arg in error.args if isinstance(arg, BaseException)), None)
    return None
