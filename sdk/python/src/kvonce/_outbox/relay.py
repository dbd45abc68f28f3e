"""A relay's rounds, lease and warnings. client/sqloutbox/DESIGN.md explains the steps."""

import copy
import logging
import math
import os
import random
import secrets
import socket
import threading
import time

from .._errors import AuthError, InvalidArgumentError
from .._sql.session import describe
from .._sql.tables import misconfigured
from .batch import Row
from .database import GRACE_SECONDS, WAITING, WARN_SECONDS, Database
from .rows import Rows
from .scan import Scan, new_scans
from .schemas import OtherSchemas
from .sender import Results, Sender

_log = logging.getLogger("kvonce")

MAX_DESTINATION_BYTES = 200  # leaves room for the rest of the owner in MySQL's column
_MAX_NAME_BYTES = 255
_MAX_ERROR_BYTES = 1024
_RENEW_SECONDS = 1.0
_LEASE_SECONDS = 5.0  # as in the statement "lease"
_OFFER_SECONDS = 10.0  # how long a relay may have only failures before another one can take its lease
_FAILED = "outbox %r: failed to publish event %d (key %r, failure %d); it is retried, and blocks order key %r: %s"
_PARKED = "outbox %r: parked event %d (key %r, failure %d), because the publisher gave up; order key %r continues: %s"
_NO_INDEX = "outbox %r: an index is missing or invalid, so one backlog can delay other events; create it with: %s"
_UNORDERED_IDS = "outbox %r: its IDs may not increase, which reorders events: %s"
_ANOTHER_DESTINATION = (
    "outbox %r: the active relay %s publishes this outbox's events to another destination, %s, instead of %s; "
    "give each service and destination its own outbox name"
)


class Relay:
    def __init__(
        self,
        name: str,
        destination: str,
        rows: Rows,
        database: Database,
        sender: Sender,
        others: OtherSchemas,
        poll_interval: float,
        stop: threading.Event,
    ) -> None:
        self._name = name
        self._destination = destination
        self._rows = rows
        self._database = database
        self._sender = sender
        self._others = others
        self._poll_interval = poll_interval
        self._stop = stop
        host = socket.gethostname().replace(" ", "-")
        self._owner = f"{host}:{os.getpid()}:{secrets.token_hex(4)} {destination}".removesuffix(" ")
        self._leased: bool | None = None
        self._renewed_at = -math.inf
        self._unrecorded = Results()
        self._scans: list[Scan] = []
        self._indexed: bool | None = None
        self._ids_checked = False
        self._last_time: dict[str, float] = {}

    def run(self) -> None:
        try:
            while not self._stop.is_set():
                try:
                    pause = self._explained_round()
                    self._database.timeouts = 0
                except (InvalidArgumentError, AuthError) as error:
                    _log.error("outbox %r: the relay has stopped: %s", self._name, error)
                    raise
                except Exception as error:
                    pause = _RENEW_SECONDS
                    self._last_time.pop("index", None)
                    self._scans = [copy.copy(scan) for scan in self._scans]  # An abandoned read may still change them.
                    self._warn(WAITING, repr(error))
                self._sender.wait(pause)
        finally:
            self._finish()

    def _explained_round(self) -> float:
        try:
            return self._round()
        except Exception as error:
            if describe(error).startswith("[0A000]") and (remedy := self._remedy("check_local")):
                raise misconfigured(f"{remedy}: {error}") from error
            raise

    def _round(self) -> float:
        """Record results and start more batches. Return how long to wait before the next round."""
        self._record()
        self._renew()
        if not self._leased:
            return _RENEW_SECONDS
        self._check_index()
        self._check_ids()
        if self._is_due("status"):
            if (status := self._database.call(self._rows.status)).oldest_age > WARN_SECONDS:
                _log.warning("outbox %r is behind: %s, publishing %d", self._name, status, self._sender.running())
            self._others.warn_of_unrelayed(self._database)
            self._sender.forget_unused_topics()
        if scans := [scan for scan in self._sender.usable(self._scans) if not scan.is_cooling_down()]:
            batches = self._database.call(self._rows.read, scans, self._sender)
            self._renew()  # After a slow read, the lease would have expired before every send.
            self._sender.send(batches)
        return 0 if any(scan.has_more() for scan in self._sender.usable(self._scans)) else self._poll_interval

    def _check_index(self) -> None:
        """Choose the scans. An operator can create or drop the index while the relay runs."""
        if self._is_due("index") and (indexed := self._database.call(self._rows.has_index)) != self._indexed:
            self._scans, self._indexed = new_scans(indexed), indexed
            if not indexed:
                _log.warning(_NO_INDEX, self._name, self._rows.create_index())

    def _check_ids(self) -> None:
        """This must precede the first read, because only waiting events show that a sequence is behind."""
        if not self._ids_checked and (remedy := self._remedy("check_ids")):
            _log.warning(_UNORDERED_IDS, self._name, remedy)
        self._ids_checked = True

    def _remedy(self, check: str) -> str:
        """Return "" if the check finds nothing or cannot run."""
        try:
            return self._database.call(self._rows.remedy, check)
        except Exception:
            return ""

    def _record(self) -> None:
        """Store the results, and then release the batches that have ended. The next call continues after an error."""
        left = self._unrecorded
        self._sender.move_results(left)
        if left.confirmed:
            self._database.call(self._rows.delete, list(left.confirmed))
            left.confirmed.clear()
        while left.failed:
            self._record_failure(left.failed[0])
            del left.failed[0]
        self._sender.release(left.ended)
        for scan in self._scans:
            scan.skip_cooldown |= scan.kind in left.progressed
        self._unrecorded = Results()

    def _record_failure(self, row: Row) -> None:
        error, parked_name = row.error or "", f"{self._name}/parked"
        if row.parked and len(parked_name.encode()) > _MAX_NAME_BYTES:
            row.parked, error = False, f"the outbox's name is too long to park an event: {error}"
        error = error.replace("\0", "").encode(errors="replace")[:_MAX_ERROR_BYTES].decode(errors="ignore")
        row.error = error.encode("ascii", "replace").decode()  # for a retry, in case the encoding is rejected
        details = row.id, row.key, row.failures + 1, row.order_key or "", error
        if row.parked:
            self._execute("park", parked_name, error, row.id, row.created_at)
            _log.warning(_PARKED, self._name, *details)
        else:
            self._warn(_FAILED, *details)
            delay_ms = min(1000 * 2 ** min(row.failures, 5), 30_000) * random.uniform(0.5, 1)
            self._execute("fail", int(delay_ms), error, row.id, row.created_at)

    def _renew(self) -> None:
        """Take or extend the lease, which only prevents duplicates. Order does not depend on it."""
        if time.monotonic() - self._renewed_at < _RENEW_SECONDS:
            return
        if not self._leased:
            self._sender.restart_failing_time()
            self._execute("register", self._name)
        failing = self._sender.has_only_failed_for(_OFFER_SECONDS)
        leased = self._execute("lease", self._owner, int(failing), self._name, self._owner) > 0
        if leased != self._leased:
            _log.info("outbox %r: relay %s is %s", self._name, self._owner, "active" if leased else "on standby")
        self._leased, self._renewed_at = leased, time.monotonic()
        self._sender.set_lease(self._renewed_at + _LEASE_SECONDS if leased else -math.inf)
        if not leased:
            self._last_time.pop("index", None)
            self._warn_of_another_destination()

    def _warn_of_another_destination(self) -> None:
        if self._destination:
            relay, _, destination = self._database.call(self._rows.owner).partition(" ")
            if destination not in ("", self._destination):
                self._warn(_ANOTHER_DESTINATION, relay, destination, self._destination)

    def _finish(self) -> None:
        """Let another relay continue at once, and without duplicates if all attempts end in time."""
        deadline = time.monotonic() + GRACE_SECONDS
        self._sender.set_lease(-math.inf)
        try:
            while self._sender.running() and time.monotonic() < deadline:
                self._sender.wait(deadline - time.monotonic())
            self._record()
            if self._leased:
                self._execute("release", self._name, self._owner)
        except Exception as error:
            _log.warning("outbox %r: the relay did not stop cleanly, so events may repeat: %r", self._name, error)
        finally:
            self._sender.close()
            self._database.close()

    def _execute(self, statement: str, *values: object) -> int:
        return self._database.call(self._rows.execute, statement, *values)

    def _warn(self, message: str, *args: object) -> None:
        if self._is_due(message):
            _log.warning(message, self._name, *args)

    def _is_due(self, name: str) -> bool:
        if time.monotonic() - self._last_time.get(name, -math.inf) < WARN_SECONDS:
            return False
        self._last_time[name] = time.monotonic()
        return True
