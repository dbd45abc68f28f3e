"""Connection reuse and the deadline of one attempt, for both runners."""

import ssl
import time
from collections import defaultdict, deque
from collections.abc import Callable
from typing import Any, Generic, TypeVar

import httpx

from .flow import Failure, Send

Transport = TypeVar("Transport")
Semaphore = TypeVar("Semaphore")

# Applies separately to ordinary and protected calls. This many saturate one Python process; more
# would only add TLS handshakes, and latency that makes attempts time out.
_MAX_CALLS = 32
NETWORK_ERRORS = (httpx.RequestError, OSError)  # httpx lets some ssl.SSLErrors through


def transport_options(context: ssl.SSLContext) -> dict[str, Any]:
    # gevent replaces SSLContext with a subclass. Under `gunicorn --preload` it does so after the
    # context was created, which then cannot wrap a socket. Loading the files again would fail for a
    # worker that has dropped its privileges, and for the caller's own context.
    if type(context) is ssl.SSLContext.__base__:
        context.__class__ = ssl.SSLContext
    # A node closes a connection that is idle for 60 s.
    return {"verify": context, "limits": httpx.Limits(max_connections=1, keepalive_expiry=30)}


class Pool(Generic[Transport, Semaphore]):
    """Idle transports with one connection each.

    One shared httpx pool would scan all connections for every queued request, which dominates the
    CPU time with a few hundred concurrent calls.

    `owner` is the process or event loop in which the connections are usable.
    """

    def __init__(self, owner: object, semaphore: Callable[[int], Semaphore]) -> None:
        self.owner = owner
        self.slots = {protected: semaphore(_MAX_CALLS) for protected in (False, True)}
        self._idle: defaultdict[tuple[str, bytes], deque[Transport]] = defaultdict(deque)

    def take(self, url: httpx.URL) -> Transport | None:
        try:
            return self._idle[url.scheme, url.netloc].pop()
        except IndexError:
            return None

    def put(self, url: httpx.URL, transport: Transport) -> None:
        self._idle[url.scheme, url.netloc].append(transport)

    def drain(self) -> list[Transport]:
        idle, self._idle = self._idle, defaultdict(deque)
        return [transport for transports in list(idle.values()) for transport in list(transports)]


class Exchange:
    """Tracks one attempt through httpx's trace extension."""

    def __init__(self, step: Send, transport: object) -> None:
        self._step = step
        self._deadline = time.monotonic() + step.timeout
        self._progress = step.progress
        # Another transport may send the request without reporting any event.
        self._progress.connecting = type(transport) in (httpx.HTTPTransport, httpx.AsyncHTTPTransport)
        self.timeouts = dict.fromkeys(("connect", "read", "write", "pool"), self.remaining())

    def remaining(self) -> float:
        return max(0.001, self._deadline - time.monotonic())

    def check_deadline(self) -> None:
        if time.monotonic() >= self._deadline:
            raise httpx.ReadTimeout("timed out")

    def trace(self, event: str, info: object) -> None:
        if event == "connection.connect_tcp.complete" and time.monotonic() >= self._deadline:
            # A blocking DNS lookup has used up the attempt's time, and would do so again in a retry.
            self._deadline = min(time.monotonic() + self._step.timeout, self._step.call_deadline)
        if not event.endswith(".started"):
            return
        # httpx applies a timeout to each phase separately, so give each only the time that is left.
        self.timeouts.update(dict.fromkeys(self.timeouts, self.remaining()))
        self._progress.connecting = event.startswith(("connection.connect_", "connection.start_tls"))
        if event.endswith(".send_request_headers.started") and self._progress.stopped:
            raise httpx.ConnectTimeout("timed out")  # the call has moved on, and may ignore the response

    def failure(self, error: BaseException) -> Failure:
        unconnected = isinstance(error, httpx.ConnectError | httpx.ConnectTimeout | httpx.PoolTimeout)
        return Failure(error, maybe_sent=not (self._progress.connecting or unconnected))
