"""The interface between the shared logic and the two clients.

All protocol logic is written as flows: generators that yield the I/O they need as steps. A runner
performs each step, blocking or with asyncio, and sends the reply back. If a step is interrupted,
the runner throws the exception into the flow, which may yield more steps to clean up.

A protected step maintains or ends a grant. It does not queue behind ordinary calls, and
cancellation is deferred until the next step that is not protected.
"""

from collections.abc import Generator
from dataclasses import dataclass
from typing import Any, TypeVar

import httpx

from .._latch import Wait


@dataclass(frozen=True)
class Admit:
    """Queue until another call may start. The reply is a function that frees the slot, or None."""

    timeout: float
    protected: bool


@dataclass(frozen=True)
class Send:
    """Make one HTTP attempt. The reply is an httpx.Response with its body, or a Failure.

    An attempt that outlasts its `patience` is reported as a Failure, but stays in flight.
    """

    request: httpx.Request
    timeout: float
    protected: bool
    patience: float | None = None
    call_deadline: float = 0  # on the monotonic clock


@dataclass(frozen=True)
class Collect:
    """Wait for the `in_flight` attempt of a Failure. The reply is as for Send."""

    attempt: Any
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
    in_flight: object = None


def slow(attempt: object) -> Failure:
    return Failure(TimeoutError("no response in time"), maybe_sent=True, in_flight=attempt)


T = TypeVar("T")
Step = Admit | Send | Collect | Sleep | Spawn | Wait
Flow = Generator[Step, Any, T]
