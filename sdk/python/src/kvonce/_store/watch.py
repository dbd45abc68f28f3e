"""The position of a watch, and its failover between nodes. It performs no I/O."""

import logging
import math
import random
import time
from collections import Counter, deque
from dataclasses import dataclass
from typing import TypedDict

import httpx

from .._encoding import Data, Duration, escape, read, to_bytes, to_flag, to_integer, to_seconds
from .._entry import Entry
from .._errors import KvonceError, UnavailableError, invalid
from .._events import ConsistentListing, EventParser, ServerEvent, WatchBatch, parse_events
from .cluster import Cluster, backoff
from .problem import parse_problem, tls_rejection
from .request_size import check_size

_log = logging.getLogger("kvonce")

_EVENT_STREAM = "text/event-stream"
_MAX_URL_LENGTH = 60_000  # httpx parses at most 65,536 characters
# How long to wait for an unavailable node that may have the history which the others have lost.
_HISTORY_GRACE = 3.0
# Behind a load balancer, only a new connection can reach another node.
_REJECTIONS_PER_CONNECTION = 4
_QUIET_OUTAGE = 30.0  # an outage is logged after this long


class WatchOptions(TypedDict, total=False):
    """The options of `watch`.

    Attributes:
        prefix: Watch the keys with this prefix; "" for all keys.
        start: Watch the range that starts at this key.
        end: The exclusive end of the range. By default it has no upper bound.
        after: Start with the changes after this revision, instead of the current one.
        listing: Start with a consistent listing.
        reset: Whether lost history starts a new listing, instead of raising HISTORY_GONE. The default
            is the value of `listing`.
        heartbeat: 0.25 to 60 s (default 5). A node is left after twice this plus 1 s of silence.
        progress: Also yield batches without events: the start, and heartbeats.
        timeout: Bounds only the start. After that, the watch reconnects indefinitely.
    """

    prefix: Data | None
    start: Data | None
    end: Data | None
    after: int | None
    listing: bool
    reset: bool
    heartbeat: Duration
    progress: bool
    timeout: Duration | None


@dataclass(frozen=True)
class Connect:
    """Wait for `delay`, then send the request. `timeout` bounds the wait for the response headers."""

    delay: float
    request: httpx.Request
    timeout: float


class WatchState:
    """Turns the responses of successive connections into batches.

    The caller gets a request from `connect`, and passes its response to `reject`, or its chunks to
    `feed`. It reads for as long as `connected` is set, and reports a broken stream to `disconnect`.
    """

    def __init__(self, cluster: Cluster, key: Data | None, options: WatchOptions, *, follow: bool = True) -> None:
        cluster.check_open()
        if unknown := options.keys() - WatchOptions.__annotations__.keys():
            raise invalid(f"unknown option {min(unknown)}; valid options: {', '.join(WatchOptions.__annotations__)}")
        heartbeat = to_seconds("heartbeat", options.get("heartbeat", 5))
        if not 0.25 <= heartbeat <= 60:
            raise invalid(f"heartbeat must be from 0.25 to 60 seconds, not {heartbeat}")
        self._query = f"{_keys_query(key, options)}&heartbeat={round(heartbeat * 1000)}ms&reset=false"
        check_size(self._query, None, "not_applied")
        self._start = _start_query(options) + ("" if follow else "&follow=false")
        self._reset = to_flag("reset", options.get("reset", options.get("listing", False)))
        self._progress = to_flag("progress", options.get("progress", False))
        self._cluster, self._follow = cluster, follow
        self._headers = httpx.Headers()  # the credentials of the current connection
        self._nodes = _Nodes(cluster.urls, cluster.timeout_or_default(options.get("timeout")))
        self._parser = EventParser()
        self._last_id: str | None = None
        self._rejections: Counter[bytes] = Counter()
        self._new_listing = False
        self._error: KvonceError | None = None
        self.silence_limit = 2 * heartbeat + 1
        self.batches: deque[WatchBatch] = deque()
        self.started = self.connected = False

    def check(self) -> None:
        """Raise the error that ended the watch, if any."""
        self._cluster.check_open()
        if self._error:
            raise self._error

    def connect(self) -> Connect:
        if gone := self._nodes.lost_history():
            if not self._reset:
                raise gone
            self._last_id, self._start = None, "&list"
            self._nodes.forget_history()
        url, delay, timeout = self._nodes.choose()
        self._parser, self.connected = EventParser(), True
        return Connect(delay, self._request(url), min(timeout, self.silence_limit))

    def feed(self, chunk: bytes) -> None:
        try:
            for event in self._parser.feed(chunk):
                self._handle(event)
        except ValueError:
            self._leave("the event stream is malformed")

    def reject(self, response: httpx.Response) -> None:
        """Handle a response that is not an event stream."""
        status = response.status_code
        try:
            problem = parse_problem(response)
        except ValueError:
            # The body is not quoted, because an error page may echo the Authorization header.
            text = f"HTTP {status} with a body that is not a kvonce response"
            if status == 400 and b"HTTPS" in response.content:
                text = "the node requires TLS; use https://"
            permanent = status < 500 and status not in (408, 429)
            self._leave(text, "UNEXPECTED_RESPONSE", permanent=permanent)
        else:
            self._handle_problem(problem)

    def count_rejection(self, url: httpx.URL) -> bool:
        """Return whether the next attempt at this address should reuse the rejected connection."""
        self._rejections[url.netloc] += 1
        return self._rejections[url.netloc] % _REJECTIONS_PER_CONNECTION != 0

    def disconnect(self, error: BaseException | None) -> None:
        if rejection := tls_rejection(error):
            self._leave(f"TLS handshake failed: {rejection}", "TLS_FAILED", permanent=True)
        else:
            self._leave(f"{type(error).__name__}: {error}".removesuffix(": ") if error else "the stream ended")

    def _request(self, url: str) -> httpx.Request:
        self._headers = self._cluster.credentials.headers()
        headers = self._headers.copy()
        headers.update({"Accept": _EVENT_STREAM} | ({"Last-Event-ID": self._last_id} if self._last_id else {}))
        target = f"/v1/watch?{self._query}{self._start}"
        if len(target) < _MAX_URL_LENGTH:
            return httpx.Request("GET", url + target, headers=headers)
        return httpx.Request("GET", url, headers=headers, extensions={"target": target.encode()})

    def _handle(self, event: ServerEvent) -> None:
        if event.name == "failure":
            self._handle_problem(parse_problem(httpx.Response(read(event.fields(), "status", int), content=event.data)))
            return
        if event.name == "reset":
            self._new_listing = True
        elif event.name in ("start", "heartbeat", "listing", "changes"):
            batch = self._parse_batch(event)
            if batch.events or batch.listing or self._progress:
                self.batches.append(batch)
        self._last_id = event.id or self._last_id
        self.started = True
        if self._follow:
            self._nodes.deadline = math.inf
        # A node can accept a watch and fail right away, so its first event does not count.
        if event.name not in ("start", "reset"):
            self._nodes.worked()

    def _parse_batch(self, event: ServerEvent) -> WatchBatch:
        fields = event.fields()
        revision = read(fields, "revision", int)
        if event.name != "listing":
            return WatchBatch(parse_events(fields) if event.name == "changes" else (), revision)
        batch = WatchBatch(parse_events(fields), revision, self._new_listing, True, read(fields, "more", bool))
        self._new_listing = False
        return batch

    def _handle_problem(self, problem: KvonceError) -> None:
        rotated = problem.status == 401 and self._headers != self._cluster.credentials.headers()
        if problem.code == "HISTORY_GONE":
            self._nodes.note_lost_history(problem)
        elif problem.status in (503, 504) or rotated:
            self._leave(problem.message, problem.code)
        else:
            self._error = problem
        self.connected = False

    def _leave(self, reason: str, code: str = "UNAVAILABLE", *, permanent: bool = False) -> None:
        self.connected = False
        self._nodes.failed(reason, code, permanent)


class _Nodes:
    """Chooses the node for each connection, from what has failed since the watch last made progress."""

    def __init__(self, urls: list[str], timeout: float) -> None:
        self.deadline: float | None = None  # set by the first connection
        self._timeout = timeout
        self._urls = deque(random.SystemRandom().sample(urls, len(urls)))
        self._attempts = 0
        self._failures: dict[str, str] = {}
        self._code = "UNAVAILABLE"
        self._unusable: set[str] = set()
        self._gone: dict[str, KvonceError] = {}
        self._grace_ends = math.inf
        self._warn_at: float | None = None  # set by the first failure

    def choose(self) -> tuple[str, float, float]:
        """Return the next URL, the delay before trying it, and how long to wait for it."""
        if self.deadline is None:
            self.deadline = time.monotonic() + self._timeout
        remaining = self.deadline - time.monotonic()
        if remaining <= 0 or len(self._unusable) == len(self._urls):
            failures = "; ".join(f"{url}: {text}" for url, text in self._failures.items())
            raise UnavailableError(f"no node can serve the watch: {failures}", self._code, "not_applied")
        self._urls.rotate()
        while self._urls[0] in self._unusable:
            self._urls.rotate()
        rounds = self._attempts // len(self._urls)
        self._attempts += 1
        delay = min(backoff(rounds - 1, 0.5), remaining / 2) if rounds else 0
        return self._urls[0], delay, min(min(self._timeout / 3, 3) * (rounds + 1), remaining - delay)

    def worked(self) -> None:
        self.forget_history()
        self._attempts, self._code, self._warn_at = 0, "UNAVAILABLE", None
        self._failures.clear()
        self._unusable.clear()

    def failed(self, reason: str, code: str, permanent: bool) -> None:
        self._failures[self._urls[0]] = reason
        if code != "UNAVAILABLE":  # anything else explains more than a failed connection does
            self._code = code
        if permanent:
            self._unusable.add(self._urls[0])
        if self._warn_at is None:
            self._warn_at = time.monotonic() + _QUIET_OUTAGE
        elif time.monotonic() >= self._warn_at:
            self._warn_at = math.inf
            _log.warning("a watch is still reconnecting: %s: %s", self._urls[0], reason)

    def note_lost_history(self, problem: KvonceError) -> None:
        self._gone[self._urls[0]] = problem
        self._failures[self._urls[0]] = problem.message
        self._grace_ends = min(self._grace_ends, time.monotonic() + min(_HISTORY_GRACE, self._timeout / 3))

    def lost_history(self) -> KvonceError | None:
        """Return the error once no node is likely to have the changes that the watch needs."""
        everywhere = len(self._gone.keys() | self._unusable) == len(self._urls)
        waited = time.monotonic() >= self._grace_ends and self._attempts > len(self._urls)
        return next(iter(self._gone.values()), None) if everywhere or waited else None

    def forget_history(self) -> None:
        self._gone.clear()
        self._grace_ends = math.inf


class ListingBuilder:
    """Collects a listing. One that is interrupted starts again, at a newer revision."""

    def __init__(self) -> None:
        self._entries: list[Entry] = []

    def add(self, batch: WatchBatch) -> ConsistentListing | None:
        """Return the listing if the batch completes it."""
        if batch.reset:
            self._entries.clear()
        self._entries.extend(event.entry for event in batch.events if event.entry)
        return None if batch.more else ConsistentListing(tuple(self._entries), batch.revision)


def is_event_stream(response: httpx.Response) -> bool:
    return response.status_code == 200 and response.headers.get("Content-Type", "").startswith(_EVENT_STREAM)


def _keys_query(key: Data | None, options: WatchOptions) -> str:
    choices = {"key": key, "prefix": options.get("prefix"), "start": options.get("start"), "end": options.get("end")}
    given = {name: to_bytes(name, data) for name, data in choices.items() if data is not None}
    if len(given) != 1 and given.keys() != {"start", "end"}:
        raise invalid('pass exactly one of key, prefix, or start and end; prefix="" selects all keys')
    if given.get("key") == b"":
        raise invalid('key is empty; prefix="" selects all keys')
    return "&".join(f"{name}={escape(data)}" for name, data in given.items())


def _start_query(options: WatchOptions) -> str:
    listing, after = to_flag("listing", options.get("listing", False)), options.get("after")
    if after is None:
        return "&list" if listing else ""
    if listing:
        raise invalid("pass either after or listing, not both; a listing is always at the current revision")
    return f"&after={to_integer('after', after, 0, 2**64 - 1)}"
