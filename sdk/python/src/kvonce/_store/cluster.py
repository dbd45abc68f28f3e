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
from .._errors import KvonceError, Outcome, OutcomeUnknownError, UnavailableError
from .credentials import Credentials
from .flow import Admit, Failure, Flow, Send, Sleep
from .problem import parse_problem, tls_rejection
from .request_size import check_size

T = TypeVar("T")

_FIRST_ATTEMPT_LIMIT = 3.0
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
    # If set, the next node is tried after at most this long, and slow attempts stay in flight.
    patience: float | None = None
    slow_attempts: list[object] = field(default_factory=list)
    # Returns text to append to the target of the next attempt. It may raise to end the call.
    stamp: Callable[[], str] = str
    # Corrects the error that a node reported for one attempt.
    review: Callable[[KvonceError, httpx.Response], KvonceError] | None = None


class Cluster:
    """The endpoints of a client. It is thread-safe: a race only changes which one is tried first."""

    def __init__(self, urls: list[str], credentials: Credentials, timeout: Duration) -> None:
        self.urls = urls
        self.credentials = credentials
        self.timeout = to_seconds("timeout", timeout)
        self.closed = False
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
            text = "timed out in the client's queue, because too many calls are in flight"
            raise UnavailableError(text, "TOO_MANY_WAITING", request.unsent_outcome)
        try:
            request.sent_at = min(request.sent_at, time.monotonic())
            return (yield from self._retry(request, history or History(request), timeout, deadline))
        finally:
            release()

    def _retry(self, request: Request[T], history: "History[T]", timeout: float, deadline: float) -> Flow[T]:
        last_start = deadline - _reserve(timeout)
        attempt_timeout = min(timeout / 3, _FIRST_ATTEMPT_LIMIT, request.patience or math.inf)
        rounds = 0
        while True:
            for url in self._rotation(history.unusable):
                started = time.monotonic()
                reply = yield from self._attempt(url, request, attempt_timeout, deadline - started)
                if result := history.judge(url, reply):
                    self._preferred = url
                    if isinstance(result, KvonceError):
                        raise result
                    return result[0]
                self._demote(url)
                if time.monotonic() >= last_start or len(history.unusable) == len(self.urls):
                    raise history.give_up()
                if time.monotonic() - started >= attempt_timeout:
                    attempt_timeout = _next_limit(attempt_timeout, reply, deadline - time.monotonic())
            delay = min(backoff(rounds, history.delay_limit), last_start - time.monotonic())
            yield Sleep(max(delay, 0), request.protected)
            rounds += 1

    def _attempt(self, url: str, request: Request[T], limit: float, remaining: float) -> Flow[httpx.Response | Failure]:
        limit = min(limit, remaining)
        timeout, patience = (limit, None) if request.patience is None else (remaining, limit)
        step = Send(self._build(url, request), timeout, request.protected, patience, time.monotonic() + remaining)
        reply: httpx.Response | Failure = yield step
        if isinstance(reply, Failure) and reply.in_flight:
            request.slow_attempts.append(reply.in_flight)
        return reply

    def _rotation(self, unusable: set[str]) -> list[str]:
        first = self.urls.index(self._preferred)
        return [url for url in self.urls[first:] + self.urls[:first] if url not in unusable]

    def _demote(self, url: str) -> None:
        if self._preferred == url:
            self._preferred = self.urls[(self.urls.index(url) + 1) % len(self.urls)]

    def _build(self, url: str, request: Request[T]) -> httpx.Request:
        headers = self.credentials.headers(request.headers)
        target = request.target + request.stamp()
        if len(target) < _MAX_URL_LENGTH:
            return httpx.Request(request.method, url + target, headers=headers, content=request.body)
        extensions = {"target": target.encode()}
        return httpx.Request(request.method, url, headers=headers, content=request.body, extensions=extensions)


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
    maybe_resolving = isinstance(reply, Failure) and (reply.in_flight or not reply.maybe_sent)
    if maybe_resolving and limit == _FIRST_ATTEMPT_LIMIT and remaining > _SLOW_LOOKUP_LIMIT:
        return _SLOW_LOOKUP_LIMIT
    return 1.5 * limit


def _reserve(timeout: float) -> float:
    """Return the least time for an attempt. With less, it would only make the outcome unknown."""
    return min(0.1, timeout / 10)


def _is_temporary(problem: KvonceError) -> bool:
    # INBOX_FULL with 503 means that an operator paused the consumer, which outlasts any timeout.
    # ANSWERS_FULL ends when a session acknowledges its earlier responses.
    return (problem.status in (503, 504) and problem.code != "INBOX_FULL") or problem.code == "ANSWERS_FULL"
