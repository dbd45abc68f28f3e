"""Runs a relay's batches in threads, each in one slot."""

import math
import threading
import time
from collections import Counter, defaultdict, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from queue import SimpleQueue

from .._outbox_event import OutboxEvent
from .attempt import attempt
from .batch import TIME_SLICE_SECONDS, Batch, Row
from .scan import Scan
from .topic import Topic, failing_since

_CONTENDED_SLICE_SECONDS = 1.0  # how long a batch keeps its slot while other batches wait
_MAX_LOADED_BYTES = 64 << 20  # Above this, new batches have only their first event.
_MAX_ABANDONED = 500  # Each such attempt keeps its thread.
_OVERDUE = (
    "the publisher did not return within {:g} seconds; check that the destination is reachable, "
    "that it has a stream or queue for this topic, and that the publisher has its own timeout"
)


@dataclass
class Results:
    """What the database does not have yet."""

    confirmed: list[Row] = field(default_factory=list)
    failed: list[Row] = field(default_factory=list)
    ended: list[Batch] = field(default_factory=list)
    progressed: list[str] = field(default_factory=list)  # the kinds of the pages that have ended with some progress


class Sender:
    """Any thread can call its public methods. The private ones, except `_work` and `_run`, need the lock."""

    def __init__(
        self, publish: Callable[[OutboxEvent], object], slots: int, timeout: float, stop: threading.Event
    ) -> None:
        self._publish = publish
        self._slots = slots
        self._timeout = timeout
        self._stop = stop
        self._wake = threading.Event()  # tells the relay that it may have work
        self._attempts: SimpleQueue[tuple[Batch, Row] | None] = SimpleQueue()
        self._lock = threading.Lock()
        self._threads = 0
        self._abandoned = 0
        self._leased_until = -math.inf
        self._busy: dict[str | int, Batch] = {}  # from send until release
        self._waiting: deque[Batch] = deque()
        self._running: dict[Batch, float] = {}  # with the deadlines of their attempts
        self._starting: list[tuple[Batch, Row]] = []  # the attempts that no thread has been given yet
        self._retries = 0  # that are waiting or running
        self._loaded_bytes = 0
        self._topics: defaultdict[str, Topic] = defaultdict(Topic)
        self._failing_since = math.inf  # like a topic's, but for this term of the lease
        self._results = Results()

    def usable(self, scans: list[Scan]) -> list[Scan]:
        """Return the scans whose batches could start, which are none while batches wait for slots."""
        with self._lock:
            if self._waiting or self._abandoned >= _MAX_ABANDONED:
                return []
            return [scan for scan in scans if scan.kind != "due" or self._room_for_retries()]

    def choose(self, candidates: list[Batch]) -> list[Batch]:
        """Return the batches that are not busy, and for which there is room."""
        chosen: dict[str | int, Batch] = {}  # A row can change between two pages, and so appear in both.
        planned: Counter[tuple[Topic, bool]] = Counter()
        with self._lock:
            room = self._room_for_retries()
            for batch in candidates:
                topic, retry = self._topic(batch), batch.is_retry()
                if batch.key in self._busy or batch.key in chosen:
                    continue
                if not topic.admits(batch, planned[topic, retry], len(self._running) + len(chosen), self._slots):
                    batch.page.needs_repeat |= topic.is_undecided()
                    continue
                if retry:
                    if not room or not topic.take_retry(batch.rows[0]):
                        continue
                    room -= 1
                del batch.rows[1 if self._loaded_bytes > _MAX_LOADED_BYTES else topic.rows_per_slice() :]
                chosen[batch.key] = batch
                planned[topic, retry] += 1
        return list(chosen.values())

    def send(self, batches: list[Batch]) -> None:
        """Start the batches as slots become free."""
        with self._lock:
            for batch in batches:
                batch.size = sum(len(row.headers) + len(row.body) for row in batch.rows)
                batch.page.open += 1
                self._retries += batch.is_retry()
                self._loaded_bytes += batch.size
                self._busy[batch.key] = batch
            self._waiting += batches
            self._start_waiting()
            self._hand_out()
            self._add_threads()

    def move_results(self, target: Results) -> None:
        """Append the results since the last call. Their batches stay busy until `release`."""
        with self._lock:
            self._abandon_overdue()
            self._wake.clear()
            for name, items in vars(self._results).items():
                getattr(target, name).extend(items)
                items.clear()

    def release(self, batches: list[Batch]) -> None:
        """Let the keys of recorded batches be chosen again. A read must not be in progress."""
        with self._lock:
            for batch in batches:
                if self._busy.pop(batch.key, None):
                    self._loaded_bytes -= batch.size

    def busy_ids(self) -> list[int]:
        with self._lock:
            return [batch.rows[-1].id for batch in self._busy.values()]

    def running(self) -> int:
        with self._lock:
            return len(self._running)

    def set_lease(self, until: float) -> None:
        with self._lock:
            self._leased_until = until

    def restart_failing_time(self) -> None:
        """Give a relay that gains the lease its full time to succeed."""
        with self._lock:
            self._failing_since = math.inf

    def has_only_failed_for(self, seconds: float) -> bool:
        with self._lock:
            return time.monotonic() - self._failing_since > seconds

    def forget_unused_topics(self) -> None:
        """Limit the memory of applications that have a topic for each entity."""
        with self._lock:
            self._topics = defaultdict(Topic, {name: t for name, t in self._topics.items() if not t.is_unused()})

    def wait(self, seconds: float) -> None:
        """Return early if the relay may have work."""
        if self._wake.wait(seconds):
            self._wake.clear()

    def close(self) -> None:
        for _ in range(self._threads):
            self._attempts.put(None)

    def _room_for_retries(self) -> int:
        """Keep half of the slots for first attempts, even if every retry hangs."""
        return (self._slots + 1) // 2 - self._retries

    def _topic(self, batch: Batch) -> Topic:
        return self._topics[batch.rows[batch.next].topic]

    def _is_active(self) -> bool:
        return time.monotonic() < self._leased_until and self._abandoned < _MAX_ABANDONED and not self._stop.is_set()

    def _start_waiting(self) -> None:
        while self._waiting and len(self._running) < self._slots:
            batch = self._waiting.popleft()
            batch.started_at = time.monotonic()
            self._start_next(batch)

    def _start_next(self, batch: Batch) -> None:
        """Start the batch's next event, or end the batch. It never skips an event."""
        topic = self._topic(batch)
        if self._is_active() and topic.admits(batch, 0, len(self._running), self._slots):
            topic.start(batch)
            self._running[batch] = time.monotonic() + self._timeout
            self._starting.append((batch, batch.rows[batch.next]))
        else:
            self._end(batch)

    def _hand_out(self) -> None:
        for started in self._starting:
            self._attempts.put(started)
        self._starting.clear()

    def _add_threads(self) -> None:
        # An executor's hung thread would keep the process from exiting.
        while self._threads < len(self._running) + self._abandoned:
            threading.Thread(target=self._work, name="kvonce-outbox-publisher", daemon=True).start()
            self._threads += 1

    def _work(self) -> None:
        started = None
        while started := started or self._attempts.get():
            started = self._run(*started)

    def _run(self, batch: Batch, row: Row) -> tuple[Batch, Row] | None:
        """Make an attempt, and return this thread's next one, because waking another thread costs more."""
        error, gave_up = attempt(self._publish, row)
        with self._lock:
            if batch not in self._running:  # The attempt has already failed, and has ended its batch.
                self._abandoned -= 1
                return None
            self._finish(batch, error, gave_up)
            started = self._starting.pop() if self._starting else None
            self._hand_out()
            return started

    def _abandon_overdue(self) -> None:
        """Fail the attempts that have exceeded the timeout. Their threads cannot be interrupted."""
        now = time.monotonic()
        overdue = [batch for batch, deadline in self._running.items() if deadline < now]
        for batch in overdue:
            self._abandoned += 1
            self._finish(batch, _OVERDUE.format(self._timeout), False)
        if self._abandoned >= _MAX_ABANDONED:  # Only another relay can continue.
            self._failing_since = min(self._failing_since, now)
        if overdue:
            self._hand_out()
            self._add_threads()

    def _finish(self, batch: Batch, error: str | None, gave_up: bool) -> None:
        del self._running[batch]
        row = batch.rows[batch.next]
        row.error, row.parked = error, gave_up
        self._topic(batch).finish(batch, row)
        self._failing_since = failing_since(self._failing_since, row)
        (self._results.confirmed if error is None else self._results.failed).append(row)
        batch.page.progressed |= row.made_progress()
        batch.next += 1
        others_wait = bool(self._waiting)
        time_slice = _CONTENDED_SLICE_SECONDS if others_wait else TIME_SLICE_SECONDS
        slice_is_over = time.monotonic() - batch.started_at > time_slice
        if error is not None or batch.next == len(batch.rows) or slice_is_over:
            self._end(batch)
        else:
            self._start_next(batch)
        self._start_waiting()
        if (others_wait and not self._waiting) or not (self._running or self._is_active()):
            self._wake.set()

    def _end(self, batch: Batch) -> None:
        self._retries -= batch.is_retry()
        self._results.ended.append(batch)
        batch.page.open -= 1
        if not batch.page.open and batch.page.progressed:
            self._results.progressed.append(batch.page.kind)
            self._wake.set()
