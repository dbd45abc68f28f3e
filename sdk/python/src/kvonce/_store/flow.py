"""The interface between the shared logic and the two clients.

All protocol logic is written as flows: generators that yield the I/O they need as steps. A runner
performs each step, blocking or with asyncio, and sends the reply back. If a step is interrupted,
the runner throws the exception into the flow, which may yield more steps to clean up.

A protected step maintains or ends a grant. It does not queue behind ordinary calls, and
cancellation is deferred until the next step that is not protected.
"""

from collections.abc import Generator
from dataclasses import dataclass, field
from typing import Any, Protocol, TypeVar

import httpx

from .._latch import Wait


@dataclass(frozen=True)
class Admit:
    """Queue until another call may start. The reply is a function that frees the slot, or None."""

    timeout: float
    protected: bool


class InFlight(Protocol):
    """A slow attempt, which continues in a thread or task."""

    def done(self) -> bool: ...
    def cancel(self) -> bool: ...
    def cancelled(self) -> bool: ...
    def result(self) -> "httpx.Response | Failure": ...


@dataclass
class Progress:
    """Lets a runner stop an attempt that has not sent its request.

    The runner sets `stopped` and then reads `connecting`, and the attempt does the reverse, so a
    request that is reported as unsent is never sent.
    """

    connecting: bool = False
    stopped: bool = False


@dataclass(frozen=True)
class Send:
    """Make one HTTP attempt. The reply is an httpx.Response with its body, or a Failure.

    An attempt that outlasts its `patience`, or one of the `earlier` attempts, is reported as a
    Failure. It stays in flight unless it is still connecting. If it is `likely_quick`, the runner
    ends it instead, because the handover to a thread or task would add to every write's CPU time.
    """

    request: httpx.Request
    timeout: float
    protected: bool
    patience: float | None = None
    call_deadline: float = 0  # on the monotonic clock
    earlier: tuple[Any, ...] = ()
    likely_quick: bool = False
    progress: Progress = field(default_factory=Progress)


@dataclass(frozen=True)
class Collect:
    """Wait until one of the `in_flight` attempts is done, or for the timeout. The reply is None."""

    attempts: tuple[Any, ...]
    timeout: float
    protected: bool


@dataclass(frozen=True)
class Sleep:
    """Wait. The reply is None."""

    seconds: float
    protected: bool = False


@dataclass(frozen=True)
class Spawn:
    """Start a flow in the background, unless MAX_SPAWNED are running. The reply is None.

    The flow does not keep the process alive, and must end by itself once the client is closed.
    Closing waits for an `awaited` flow. Those have their own limit, so others cannot displace them.
    """

    flow: "Flow[None]"
    protected: bool = True
    awaited: bool = False


MAX_SPAWNED = 100
MAX_AWAITED = 1000


@dataclass(frozen=True)
class Failure:
    """An attempt that got no complete response."""

    cause: BaseException
    maybe_sent: bool
    in_flight: InFlight | None = None


def slow(attempt: InFlight, progress: Progress) -> Failure:
    """Describe an attempt that is unfinished, and whose `progress` is stopped."""
    timeout = TimeoutError("no response in time")
    if progress.connecting:
        attempt.cancel()
        return Failure(timeout, maybe_sent=False)
    return Failure(timeout, maybe_sent=True, in_flight=attempt)


def reply_of(attempt: InFlight) -> httpx.Response | Failure:
    """Return the reply of an attempt that is done. The shutdown of an event loop may cancel it."""
    if attempt.cancelled():
        return Failure(ConnectionAbortedError("the attempt was cancelled"), maybe_sent=True)
    return attempt.result()


T = TypeVar("T")
Step = Admit | Send | Collect | Sleep | Spawn | Wait
Flow = Generator[Step, Any, T]
