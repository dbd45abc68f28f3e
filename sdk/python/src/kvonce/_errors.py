"""The exceptions of the public API."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Literal, TypeVar

T = TypeVar("T")
Outcome = Literal["applied", "not_applied", "refused", "unknown"]
Action = Literal["ack", "retry", "dead_letter"]


class KvonceError(Exception):
    """A failed call. Check `outcome` first: it determines whether and how to retry.

    Attributes:
        code: The reason, such as "BELOW_MIN".
        outcome: Whether the call took effect.
        status: The HTTP status, or None if there was no response.
        action: What to do with the delivery of a message for which `once` failed.
        idempotency_key: The text with which any process can repeat a write. If the call had no key, repeat
            it within minutes to get its result. A session's write has none, and must not be repeated.
        retry_after: The number of seconds that the cluster suggests waiting, if any.
        key: The key at which a transaction failed, if the cluster reported it. The error's text omits
            it, because that can reach operators who may not read the key.
        stopped: Whether an operator has stopped the message.
        needs_dead_letter: Whether no retry can apply the message. Copy it to your broker's dead-letter
            target, and then acknowledge it, whatever `action` says.
    """

    key: bytes | None = None
    stopped = False

    # The defaults let pickle rebuild an error from its message and attributes.
    def __init__(
        self,
        message: str,
        code: str = "ERROR",
        outcome: Outcome = "unknown",
        *,
        status: int | None = None,
        action: Action = "retry",
        idempotency_key: str | None = None,
        retry_after: float | None = None,
    ) -> None:
        super().__init__(message)
        self.message = message
        self.code = code
        self.outcome = outcome
        self.status = status
        self.action = action
        self.idempotency_key = idempotency_key
        self.retry_after = retry_after
        self.needs_dead_letter = action == "dead_letter" or code == "UNCERTAIN"

    def __str__(self) -> str:
        key = f", idempotency key {self.idempotency_key}" if self.idempotency_key else ""
        return f"{self.message} ({self.code}, outcome {self.outcome}{key})"


class InvalidArgumentError(KvonceError, ValueError):
    """The client or the cluster rejected an argument."""


class AuthError(KvonceError):
    """The credentials are invalid, or lack a permission.

    For a session's write, the outcome is "unknown" if the cancellation was rejected too.
    """


class UnavailableError(KvonceError):
    """No node accepted the request in time.

    If the outcome is "refused", a proxy may have delivered another copy, so retry with the same key.
    """


class OutcomeUnknownError(KvonceError):
    """The call may have taken effect, or may still.

    Repeat it only with `idempotency_key`, or the same message key. A session's write has neither, so
    pass the error to the session's `resolve` instead.
    """


class ConflictError(KvonceError):
    """The message key or idempotency key was already used for different content.

    That earlier call may have been applied, so a new key could apply the operation twice. Repeat the
    earlier call with its original arguments to get its result.
    """


class InProgressError(KvonceError):
    """Another worker still holds the lease on the message, or an operator has stopped it."""


class UncertainError(KvonceError):
    """An earlier attempt may have had a side effect. An operator must resolve the message."""


class LeaseLostError(KvonceError):
    """The lease expired, or another worker took the message over."""


class LockHeldError(KvonceError):
    """Another client holds the lock, and the caller stopped waiting."""


class LockLostError(KvonceError):
    """The lock, or the place in its queue, has expired or was deleted."""


class ResultUnavailableError(KvonceError):
    """The work was done, but its result has expired or could not be stored."""


class HandlerError(KvonceError):
    """The error in `__cause__` came from a call in the function, or rejected its transaction."""


class NotSent(Exception):  # noqa: N818 - it is an assertion by the caller, named as in the other clients
    """Raise this in a function given to `once` if it had no side effect, to allow a retry.

    Never raise it after a timeout: the request may have arrived.
    """

    _handled_at = -1  # see Nesting


class GiveUp(Exception):  # noqa: N818 - named as in the other clients
    """Raise this in a function given to `once` to dead-letter the message, or in a publisher to park the event.

    Unless the function is rerunnable, set `not_sent` to declare that it had no side effect.
    Otherwise the message becomes uncertain instead.
    """

    _handled_at = -1
    needs_dead_letter = True  # as in a KvonceError, for the calls that raise this exception again

    def __init__(self, *args: object, not_sent: bool = False) -> None:
        super().__init__(*args)
        self.not_sent = not_sent


class RetryLater(Exception):  # noqa: N818 - named as in the other clients
    """Raise this in a handler if the message is not at fault, so that the failure does not count.

    With a cluster, the message still becomes uncertain unless the function is rerunnable, has an
    idempotency window, or sets `not_sent` to declare that it had no side effect.
    """

    _handled_at = -1
    _retry_later = True

    def __init__(self, *args: object, not_sent: bool = False) -> None:
        super().__init__(*args)
        self.not_sent = not_sent


class Declined(Exception):  # noqa: N818 - it is a result
    """Raise this in a function given to `once` to complete the message with a rejection as its result.

    The first call and every duplicate then raise it.

    Attributes:
        result: What the function passed, after it was stored as JSON.
        replayed: Whether an earlier delivery stored it.
    """

    _handled_at = -1

    def __init__(self, result: Any = None) -> None:
        super().__init__(result)
        self.result = result
        self.replayed = False


def invalid(message: str) -> InvalidArgumentError:
    return InvalidArgumentError(message, "INVALID_ARGUMENT", "not_applied")


@contextmanager
def checking_key() -> Iterator[None]:
    """Mark the rejection of a message's key, which every redelivery would repeat."""
    try:
        yield
    except InvalidArgumentError as error:
        error.needs_dead_letter = True
        raise


def idempotency_key_of(error: BaseException) -> str | None:
    """Return the idempotency key of the write that `error` interrupted, if any.

    It accepts a KvonceError, CancelledError or KeyboardInterrupt, and any exception raised from
    one, such as the TimeoutError of `asyncio.timeout`.
    """
    return find_attribute(error, "idempotency_key", str)


def is_retry_later(error: BaseException | None) -> bool:
    """Report whether the error is RetryLater, or was raised from it."""
    return error is not None and find_attribute(error, "_retry_later", bool) is True


def find_attribute(error: BaseException, name: str, kind: type[T]) -> T | None:
    """Return an attribute of the error, or of the first of its causes that has it."""
    seen: set[int] = set()
    cause: BaseException | None = error
    while cause is not None and id(cause) not in seen:
        if isinstance(value := getattr(cause, name, None), kind):
            return value
        seen.add(id(cause))
        cause = cause.__cause__
    return None
