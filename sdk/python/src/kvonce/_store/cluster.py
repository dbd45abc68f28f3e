"""Retries and failover, and the outcome of a call that took several attempts."""

import math
import random
import re
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Generic, Literal, TypeVar

import httpx

from .._encoding import Duration, to_seconds
from .._errors import InProgressError, KvonceError, Outcome, OutcomeUnknownError, UnavailableError, UncertainError
from .credentials import Credentials
from .flow import Admit, Collect, Failure, Flow, InFlight, Send, Sleep, reply_of
from .problem import parse_problem, tls_rejection
from .recent import Recent
from .request_size import check_size

T = TypeVar("T")

_FIRST_ATTEMPT_LIMIT = 3.0
_DELAYS_PER_ATTEMPT = 2  # a write that is only as slow as the latest one is not sent again
_SLOW_LOOKUP_LIMIT = 6.0  # a DNS lookup takes 5 s while the first name server is down
_MAX_URL_LENGTH = 60_000  # httpx parses at most 65,536 characters
_NOT_HTTP = re.compile("illegal (request|status) line")  # as h11 reports it
_TLS_REQUIRED = (b"This port requires HTTPS", b"HTTP request to an HTTPS server")

# Seeding the random module, or forking, must not synchronize the retries of several processes.
_random = random.SystemRandom()


def backoff(retries: int, limit: float) -> float:
    return _random.uniform(0.5, 1) * min(limit, 0.025 * 2.0 ** min(retries, 16))


@dataclass
class Request(Generic[T]):
    """A request that is safe to repeat. `parse` raises ValueError for a malformed response."""

    kind: Literal["read", "write", "inbox", "process"]
    method: str
    target: str
    parse: Callable[[httpx.Response], T]
    body: bytes | None = None
    headers: dict[str, str] = field(default_factory=dict)
    protected: bool = False
    unsent_outcome: Outcome = "not_applied"
    sent_at: float = math.inf  # when it first left the client's queue
    patience: float = math.inf  # a tighter bound on how long to wait before trying the next node
    # Returns text to append to the target of the next attempt. It may raise to end the call.
    stamp: Callable[[], str] = str
    # Corrects the error that a node reported for one attempt.
    review: Callable[[KvonceError, httpx.Response], KvonceError] | None = None
    commits: bool = False  # it waits in the cluster's queue, although its outcome is that of a read

    @property
    def is_write(self) -> bool:
        return self.kind != "read" or self.commits


class Cluster:
    """The endpoints of a client. It is thread-safe: a race only changes which one is tried first."""

    def __init__(self, urls: list[str], credentials: Credentials, timeout: Duration) -> None:
        self.urls = urls
        self.credentials = credentials
        self.timeout = to_seconds("timeout", timeout)
        self.scope = (frozenset(urls), credentials.user)  # clients with equal scopes share a registration
        self.closed = False
        self.write_delay = Recent()  # how long the cluster took to respond to a write
        self.lease_limit_ms = Recent()  # the setting inbox_lease_max_ms, once a lease has exceeded it
        self._completions_end = math.inf
        self._preferred = _random.choice(urls)

    def close(self) -> None:
        self.closed = True
        self._completions_end = time.monotonic() + self.timeout

    def allows_completions(self) -> bool:
        """Report whether to keep recording outcomes in the background, as `close` briefly does."""
        return time.monotonic() < self._completions_end

    def check_open(self, idempotency_key: str | None = None) -> None:
        """Raise an error if the client is closed. An earlier call may have used the caller's key."""
        if self.closed:
            outcome: Outcome = "not_applied" if idempotency_key is None else "refused"
            raise KvonceError("the client is closed", "CLIENT_CLOSED", outcome, idempotency_key=idempotency_key)

    def timeout_or_default(self, timeout: Duration | None) -> float:
        return self.timeout if timeout is None else to_seconds("timeout", timeout)

    def call(self, request: Request[T], timeout: float, history: "History[T] | None" = None) -> Flow[T]:
        """Send the request until it has a definite response, or the timeout expires."""
        check_size(request.target, request.body, request.unsent_outcome)
        deadline = time.monotonic() + timeout
        # The slot covers all attempts. Otherwise every queued call would be aimed at the node that
        # was preferred when it was queued, and would queue again after finding that node down.
        release = yield Admit(timeout - _reserve(timeout), request.protected)
        if release is None:
            raise _queue_timeout(request)
        try:
            if self._waited_too_long(request, timeout, deadline):
                raise _queue_timeout(request)
            request.sent_at = min(request.sent_at, time.monotonic())
            return (yield from _Call(self, request, history or History(request), timeout, deadline).run())
        finally:
            release()

    def delay_of(self, request: Request[T]) -> float:
        """Return how long the response is expected to take."""
        return self.write_delay.get(0) if request.is_write else 0

    def rotation(self, unusable: set[str]) -> list[str]:
        first = self.urls.index(self._preferred)
        return [url for url in self.urls[first:] + self.urls[:first] if url not in unusable]

    def prefer(self, url: str) -> None:
        self._preferred = url

    def demote(self, url: str) -> None:
        if self._preferred == url:
            self._preferred = self.urls[(self.urls.index(url) + 1) % len(self.urls)]

    def _waited_too_long(self, request: Request[T], timeout: float, deadline: float) -> bool:
        """Report whether the queue has left a write too little time for its response.

        A queue that stays full would otherwise send only such writes, and finish none.
        """
        delay, margin = self.delay_of(request), timeout / 10
        remaining = deadline - time.monotonic()
        has_waited = remaining < timeout - margin
        return delay > 0 and has_waited and remaining < delay + margin


class _Call(Generic[T]):
    """Sends identical attempts until one gets a final response.

    A slow write stays in flight while the next node is tried. Its response may hold the only fencing
    token for a grant, and cancelling slow writes would let a busy cluster finish none.
    """

    def __init__(self, cluster: Cluster, request: Request[T], history: "History[T]", timeout: float, deadline: float):
        self._cluster, self._request, self._history = cluster, request, history
        self._deadline, self._last_start = deadline, deadline - _reserve(timeout)
        usual_limit = min(timeout / 3, _FIRST_ATTEMPT_LIMIT, request.patience)
        self._limit = max(usual_limit, _DELAYS_PER_ATTEMPT * cluster.delay_of(request))
        self._in_flight: dict[InFlight, tuple[str, float]] = {}  # with the node and the start
        self._latest: InFlight | None = None  # the latest attempt, if it was slow
        self._final: tuple[T] | KvonceError | None = None
        self._is_first = True
        self._only_slow = True  # no node has responded, and no connection has failed

    def run(self) -> Flow[T]:
        started = time.monotonic()
        try:
            yield from self._try_nodes()
            while self._awaits_slow_attempt():
                yield from self._pause(self._deadline - time.monotonic())
        finally:
            for attempt in self._in_flight:
                attempt.cancel()
        if self._only_slow and self._request.is_write:
            self._note_unanswered(time.monotonic() - started)
        if isinstance(self._final, tuple):
            return self._final[0]
        raise self._final or self._history.give_up()

    def _try_nodes(self) -> Flow[None]:
        rounds = 0
        while not self._final and self._has_usable_node():
            for url in self._cluster.rotation(self._history.unusable):
                yield from self._try(url)
                if self._final or not self._has_usable_node() or time.monotonic() >= self._last_start:
                    return
            delay = backoff(rounds, self._history.delay_limit)
            yield from self._pause(min(delay, self._last_start - time.monotonic()))
            rounds += 1

    def _has_usable_node(self) -> bool:
        return len(self._history.unusable) < len(self._cluster.urls)

    def _try(self, url: str) -> Flow[None]:
        started = time.monotonic()
        reply: httpx.Response | Failure = yield self._step(url, self._deadline - started)
        self._latest = reply.in_flight if isinstance(reply, Failure) else None
        if self._latest:
            self._in_flight[self._latest] = (url, started)
        self._judge(url, started, reply)
        self._judge_finished()
        if time.monotonic() - started >= self._limit:
            self._limit = _next_limit(self._limit, reply, self._deadline - time.monotonic())

    def _step(self, url: str, remaining: float) -> Send:
        request, limit = self._request, min(self._limit, remaining)
        timeout, patience = (remaining, limit) if request.is_write else (limit, None)
        earlier, likely_quick = tuple(self._in_flight), self._is_likely_quick()
        self._is_first = False
        return Send(self._build(url), timeout, request.protected, patience, self._deadline, earlier, likely_quick)

    def _is_likely_quick(self) -> bool:
        """A response with a grant must never be dropped, and a write needs the time after its registration."""
        latest_was_quick = self._cluster.write_delay.get(math.inf) < self._limit / 10
        return self._is_first and latest_was_quick and self._request.kind in ("write", "process")

    def _build(self, url: str) -> httpx.Request:
        request = self._request
        headers = self._cluster.credentials.headers(request.headers)
        target = request.target + request.stamp()
        if len(target) < _MAX_URL_LENGTH:
            return httpx.Request(request.method, url + target, headers=headers, content=request.body)
        extensions = {"target": target.encode()}
        return httpx.Request(request.method, url, headers=headers, content=request.body, extensions=extensions)

    def _pause(self, seconds: float) -> Flow[None]:
        """Wait, but only until a slow attempt finishes."""
        seconds, protected = max(seconds, 0), self._request.protected
        yield Collect(tuple(self._in_flight), seconds, protected) if self._in_flight else Sleep(seconds, protected)
        self._judge_finished()

    def _judge_finished(self) -> None:
        for attempt in [attempt for attempt in self._in_flight if attempt.done()]:
            url, started = self._in_flight.pop(attempt)
            self._judge(url, started, reply_of(attempt))

    def _judge(self, url: str, started: float, reply: httpx.Response | Failure) -> None:
        if isinstance(self._final, tuple):
            return
        self._only_slow &= isinstance(reply, Failure) and _is_slow(reply)
        result = self._history.judge(url, reply)
        if not result:
            self._cluster.demote(url)
            return
        self._final = result
        self._cluster.prefer(url)
        if self._request.is_write:
            self._cluster.write_delay.note(time.monotonic() - started)

    def _note_unanswered(self, seconds: float) -> None:
        """The delay is at least that long. Ignoring it would triple the writes of the worst overload."""
        delay = self._cluster.write_delay
        delay.note(max(seconds, delay.get(0)))

    def _awaits_slow_attempt(self) -> bool:
        undecided = self._final is None or self._may_reveal_grant()
        return undecided and bool(self._in_flight) and time.monotonic() < self._deadline

    def _may_reveal_grant(self) -> bool:
        """Report whether an attempt in flight may get a grant despite the call's error.

        A retry finds the message uncertain if the grant in a slow attempt's response has expired. The
        holder that a slow attempt found may be gone when the retry runs.
        """
        if isinstance(self._final, InProgressError):
            return self._latest in self._in_flight
        return isinstance(self._final, UncertainError)


class History(Generic[T]):
    """What the attempts of one call have shown so far."""

    def __init__(self, request: Request[T]) -> None:
        self.unusable: set[str] = set()  # endpoints that would fail in the same way again
        self.delay_limit = 0.5
        self.maybe_applied = False
        self.rejected = False  # whether a node ended the call with an error
        self._request = request
        self._failures: dict[str, str] = {}
        self._problem: KvonceError | None = None  # the last error from a node
        self._code = "UNAVAILABLE"  # for a call that got no response from a node
        self._status: int | None = None
        self._cause: BaseException | None = None

    def judge(self, url: str, reply: httpx.Response | Failure) -> tuple[T] | KvonceError | None:
        """Return the call's result in a tuple, or its error, or None if it must be retried."""
        if isinstance(reply, Failure):
            self._note_failure(url, reply)
            return None
        self._status = reply.status_code
        try:
            if reply.is_success:
                return (self._request.parse(reply),)
            problem = parse_problem(reply)
        except ValueError:
            self._note_foreign(url, reply)
            return None
        if self._request.review:
            problem = self._request.review(problem, reply)
        if _is_temporary(problem):
            self._note_problem(url, problem)
            return None
        self.rejected = True
        return self.qualify(problem)

    def qualify(self, problem: KvonceError) -> KvonceError:
        """Make the outcome unknown if an earlier attempt may have been applied despite the error."""
        if self.maybe_applied and not self._is_recorded(problem):
            message = f"an earlier attempt may have been applied, and its retry failed: {problem.message}"
            unknown = OutcomeUnknownError(message, problem.code, status=problem.status)
            unknown.key = problem.key
            return unknown
        return problem

    def give_up(self) -> KvonceError:
        failures = "; ".join(f"{url}: {text}" for url, text in self._failures.items())
        problem = self._problem
        error: KvonceError
        if self.maybe_applied:
            code = problem.code if problem else "UNANSWERED" if self._code == "UNAVAILABLE" else self._code
            error = OutcomeUnknownError(f"the request may have been applied: {failures}", code)
        elif problem and problem.outcome != "unknown":
            error = UnavailableError(f"no node is available: {failures}", problem.code, problem.outcome)
            error.retry_after = problem.retry_after
        else:
            error = UnavailableError(f"no node is available: {failures}", self._code, self._request.unsent_outcome)
        error.status, error.__cause__ = self._status, self._cause
        return error

    def _is_recorded(self, problem: KvonceError) -> bool:
        """Report whether the error holds for every attempt, rather than only for the last."""
        if self._request.kind == "process":  # a rejected transaction records nothing
            return problem.code in ("CONFLICT", "DEAD", "STALE", "UNCERTAIN")
        if self._request.kind == "inbox":
            return problem.status in (409, 412, 422)  # the state of the message or its keys
        return problem.outcome in ("applied", "not_applied") and problem.status not in (401, 403, 503)

    def _note_maybe_sent(self) -> None:
        self.maybe_applied = self._request.kind != "read"

    def _note_problem(self, url: str, problem: KvonceError) -> None:
        self._failures[url], self._problem = problem.message, problem
        # A failover takes tens of milliseconds, so Retry-After only sets where the backoff ends.
        self.delay_limit = max(self.delay_limit, problem.retry_after or 0)
        if problem.outcome == "unknown":
            self._note_maybe_sent()

    def _note_failure(self, url: str, failure: Failure) -> None:
        self._cause = failure.cause
        if rejection := tls_rejection(failure.cause):
            self._failures[url] = f"TLS handshake failed: {rejection}"
            self._code = "TLS_FAILED"
            self.unusable.add(url)
            return
        self._failures[url] = f"{type(failure.cause).__name__}: {failure.cause}".removesuffix(": ")
        if isinstance(failure.cause, httpx.RemoteProtocolError) and _NOT_HTTP.search(str(failure.cause)):
            self._failures[url] += "; the response is not HTTP/1.1; if this is the node's gRPC port, use its HTTP port"
        if failure.maybe_sent:
            self._note_maybe_sent()
        elif isinstance(failure.cause, TimeoutError | httpx.ConnectTimeout):
            self._failures[url] += "; the DNS lookup or the connection did not finish in time"

    def _note_foreign(self, url: str, response: httpx.Response) -> None:
        """Note a response from a proxy or another server, which may have forwarded the request."""
        status = response.status_code
        self._code = "UNEXPECTED_RESPONSE"
        if 300 <= status < 500 and status not in (408, 429):
            self.unusable.add(url)
        if status == 400 and any(text in response.content for text in _TLS_REQUIRED):
            self._failures[url] = "the node requires TLS; use https://"
            return
        # The body is not quoted, because an error page may echo the Authorization header.
        self._failures[url] = f"HTTP {status} with a body that is not a kvonce response"
        self._note_maybe_sent()


def _next_limit(limit: float, reply: httpx.Response | Failure, remaining: float) -> float:
    """Return a longer limit than one that an attempt used up, because every node may be as slow."""
    maybe_resolving = isinstance(reply, Failure) and not reply.maybe_sent
    if maybe_resolving and limit == _FIRST_ATTEMPT_LIMIT and remaining > _SLOW_LOOKUP_LIMIT:
        return _SLOW_LOOKUP_LIMIT
    return 1.5 * limit


def _is_slow(failure: Failure) -> bool:
    return failure.maybe_sent and isinstance(failure.cause, TimeoutError | httpx.ReadTimeout)


def _queue_timeout(request: Request[T]) -> KvonceError:
    text = "timed out in the client's queue, because too many calls are in flight"
    return UnavailableError(text, "TOO_MANY_WAITING", request.unsent_outcome)


def _reserve(timeout: float) -> float:
    """Return the least time for an attempt. With less, it would only make the outcome unknown."""
    return min(0.1, timeout / 10)


def _is_temporary(problem: KvonceError) -> bool:
    # INBOX_FULL with 503 means that an operator paused the consumer, which outlasts any timeout.
    # ANSWERS_FULL ends when a session acknowledges its earlier responses.
    return (problem.status in (503, 504) and problem.code != "INBOX_FULL") or problem.code == "ANSWERS_FULL"
