"""A place in the queue of a lock, from joining it to leaving it."""

import logging
import math
import time
from collections.abc import Callable
from functools import partial

import httpx

from .._encoding import bytes_field, dump_json, escape, read
from .._entry import Entry, parse_entry
from .._errors import AuthError, KvonceError, LockHeldError, LockLostError, UnavailableError
from .._latch import Latch, Wait
from .._lifetime import Term, now
from .._txn import Op, encode_txn, parse_txn
from .background import Job
from .cluster import Request
from .flow import Flow, Sleep
from .registrar import Registrar
from .registration import Registration, Write, margin, write_of
from .watch import WatchOptions

_log = logging.getLogger("kvonce")

_QUIET_WAIT = 60.0  # an unlimited wait is logged after this long
_MONITOR_DELAY = 0.25  # a lock that is held only briefly needs no watch
_READS_PER_TTL = 4
_PAGE_KEYS = 32
_SUSPENSION_POLL = 1.0
_DELETED = "its key was deleted"


def lock_lost(reason: str) -> KvonceError:
    return LockLostError(f"the lock is not held: {reason}", "LOCK_LOST", "not_applied")


class Place:
    """One background job reads its key, waits for the keys ahead, and finally deletes its key.

    Renewals keep succeeding after an operator has deleted the key, so `term` also ends one TTL
    after the last successful read. A watch only makes the next read happen sooner.
    """

    def __init__(self, name: str, registration: Registration, response: httpx.Response) -> None:
        [joined] = read(response.json(), "ops", list)
        self.token, self.key = read(joined, "number", int), read(joined, "key", str)
        lapse = "its key could not be read for one TTL"
        self.term = Term(now(), registration.ttl, lapse, lock_lost, registration.term)
        self.granted = Latch()
        self._registration, self._prefix = registration, f"{name}#".encode()
        self._ahead = next((str(key).encode() for key in reversed(read(joined, "ahead", list))), None)
        self._revision = self.token
        self._deleted = self._released = False
        self._job: Job[bool] = Job()

    def await_turn(self, deadline: float) -> Flow[None]:
        try:
            if not self._ahead:
                self.granted.release()
            _own(self._registration, self._job, self._monitor())
            if deadline == math.inf:
                yield from self._warn_of_long_wait()
            yield from self.term.pause(deadline - time.monotonic(), self.granted)
            self.term.check()
            if not self.granted.is_set:
                raise LockHeldError("the lock is still held by another client", "LOCK_HELD", "not_applied")
        except BaseException:
            self.term.end()
            raise

    def unlock(self, timeout: float) -> Flow[None]:
        """Raise if the lock was lost. The release continues in the background after the timeout."""
        if self._released or self.term.inherited:
            return
        self._released = True
        self.term.check()
        self.term.end("it was unlocked")
        yield Wait((self._job.done,), timeout)
        if not self._job.error and not self._job.value:
            raise lock_lost(_DELETED)

    def note_deleted(self) -> None:
        self._deleted = True
        self.term.end(_DELETED)

    def leave(self) -> Flow[bool]:
        """Delete the key, and report whether it may still have existed."""
        if self._deleted or not self._registration.term.remaining():  # a write would renew it
            return not self._deleted
        write = Write(self._registration, encode_txn([], [Op.delete(self.key)], []), lambda _, reply: parse_txn(reply))
        return (yield from write.send(self._registration.ttl, protected=True)).results[0].deleted > 0

    def _warn_of_long_wait(self) -> Flow[None]:
        if (yield from self.term.pause(_QUIET_WAIT, self.granted)) and not self.granted.is_set:
            _log.warning("still waiting for the lock %r, which another client holds", self._prefix[:-1].decode())

    def _monitor(self) -> Flow[bool]:
        try:
            if self.granted.is_set:
                yield from self.term.pause(_MONITOR_DELAY)
            while self.term.remaining():
                yield from self._follow()
        finally:
            self.term.end("its thread or task was cancelled")
        if self.term.lapsed:  # give the holder as much time to stop as an expiry would
            yield from self._registration.term.pause(margin(self._registration.ttl))
        return (yield from self.leave())

    def _follow(self) -> Flow[None]:
        """Read the queue periodically, until the key or the one directly ahead of it changes."""
        registration, key, ahead, changed = self._registration, self.key.encode(), self._ahead, Latch()
        delay = interval = registration.ttl / _READS_PER_TTL
        # A reset ends the wait at once, whereas an error would end it only after a delay.
        options = WatchOptions(
            start=ahead or key, end=key + b"\0", after=self._revision, reset=True, heartbeat=max(interval, 0.25)
        )
        stop = registration.owner.background.await_change(options, changed)
        try:
            while (yield from self.term.pause(delay, changed)):
                last, sent = changed.is_set, now()
                try:
                    yield from self._read_queue()
                except KvonceError:  # a permission or token may come back before the term ends
                    yield from self.term.pause(registration.retry_delay)
                    delay = 0
                    continue
                self.term.extend(sent)
                if last or ahead != self._ahead:
                    return
                delay = interval - (time.monotonic() - sent[0])
        finally:
            stop()

    def _read_queue(self) -> Flow[None]:
        key = self.key.encode()
        queue, revision = yield from self._scan(self._ahead or key)
        if self._ahead and queue == [key]:  # others may be further ahead
            queue, revision = yield from self._scan(self._prefix)
        if key not in queue:
            self.note_deleted()
            return
        self._ahead, self._revision = queue[-2] if len(queue) > 1 else None, revision
        if not self._ahead:
            self.granted.release()

    def _scan(self, start: bytes) -> Flow[tuple[list[bytes], int]]:
        """Return the queue from `start` to this place. It can only shrink while it is being read."""
        key, queue, revisions, more = self.key.encode(), [], [], True
        while more and start <= key:
            target = f"/v1/kv?prefix={escape(self._prefix)}&start={escape(start)}&keys_only=1&limit={_PAGE_KEYS}"
            request = Request("read", "GET", target, _parse_page, protected=True, stamp=self._before_read)
            entries, revision, more = yield from self._registration.owner.cluster.call(request, self.term.remaining())
            queue += [e.key for e in entries if e.key <= key and e.key == self._prefix + b"%020d" % e.create_revision]
            revisions.append(revision)
            start = entries[-1].key + b"\0" if entries else start
        return queue, revisions[0]

    def _before_read(self) -> str:
        self.term.check()
        return ""


def acquire(registrar: Registrar, name: str, value: bytes, wait: float | None, timeout: float) -> Flow[Place]:
    deadline = math.inf if wait is None else time.monotonic() + wait
    body = dump_json({"then": [{"join_lock": {"name": name, "no_wait": wait == 0} | bytes_field("value", value)}]})
    while True:
        try:
            place = yield from _join(registrar, body, partial(Place, name), timeout)
            break
        except KvonceError as error:
            if error.code != "LOCKS_SUSPENDED" or time.monotonic() >= deadline:
                raise
        yield Sleep(max(0, min(_SUSPENSION_POLL, deadline - time.monotonic())))
    yield from place.await_turn(deadline)
    return place


def _join(
    registrar: Registrar, body: bytes, parse: Callable[[Registration, httpx.Response], Place], timeout: float
) -> Flow[Place]:
    try:
        return (yield from registrar.write(body, parse, timeout))
    except BaseException as error:
        write = write_of(error)
        if write and vars(error)["outcome"] != "not_applied":
            _own(write.registration, Job(), _undo_join(write))
            if isinstance(error, KvonceError):  # the key may exist, but the caller has no lock
                message = f"could not join the lock's queue: {error.message}"
                kind = AuthError if isinstance(error, AuthError) else UnavailableError
                raise kind(message, error.code, "not_applied", status=error.status) from None
        raise


def _undo_join(write: Write[Place]) -> Flow[bool]:
    """Keep trying for one TTL, because giving up loses the registration's other locks."""
    registration = write.registration
    deadline = time.monotonic() + registration.ttl
    while True:
        try:
            place = yield from write.resolve(deadline - time.monotonic())
            break
        except KvonceError as error:
            if error.outcome == "not_applied":
                return False
            if time.monotonic() >= deadline or not registration.term.remaining():
                raise
        yield from registration.term.pause(registration.retry_delay)
    return (yield from place.leave())


def _own(registration: Registration, job: Job[bool], flow: Flow[bool]) -> None:
    """Start the job that must delete a queue key.

    If it fails, the key would block the lock forever, so the whole registration is left to expire.
    """

    def finish() -> None:
        registration.holders.discard(job)
        if job.error:
            registration.term.end(f"another lock with the same TTL could not be released: {job.error.message}")

    registration.holders.add(job)
    job.done.listeners.add(finish)
    job.start(registration.owner.background, flow)


def _parse_page(response: httpx.Response) -> tuple[list[Entry], int, bool]:
    page = response.json()
    entries = [parse_entry(fields, keys_only=True) for fields in read(page, "keys", list)]
    return entries, read(page, "revision", int), bool(entries) and "next" in page
