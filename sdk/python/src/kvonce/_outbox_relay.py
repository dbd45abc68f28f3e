"""A relay's rounds, lease and warnings. client/sqloutbox/DESIGN.md explains the steps."""

import logging
import math
import os
import random
import secrets
import socket
import threading
import time

from ._errors import AuthError, InvalidArgumentError
from ._outbox_database import GRACE_SECONDS, WAITING, WARN_SECONDS, Database
from ._outbox_rows import Rows, text
from ._outbox_schemas import OtherSchemas
from ._outbox_sender import Sender

_log = logging.getLogger("kvonce")

_RENEW_SECONDS = 1.0  # The lease lasts 5 seconds; see the statement "lease".
_OFFER_SECONDS = 10.0  # how long a relay may have only failures before another one can take its lease
_FAILED = "outbox %r: failed to publish event %d (key %r, failure %d); it is retried, and blocks order key %r: %s"


class Relay:
    def __init__(
        self,
        name: str,
        rows: Rows,
        database: Database,
        sender: Sender,
        others: OtherSchemas,
        poll_interval: float,
        stop: threading.Event,
    ) -> None:
        self._name = name
        self._rows = rows
        self._database = database
        self._sender = sender
        self._others = others
        self._poll_interval = poll_interval
        self._stop = stop
        self._owner = f"{socket.gethostname()}:{os.getpid()}:{secrets.token_hex(4)}"
        self._leased: bool | None = None
        self._renewed_at = -math.inf
        self._last_time: dict[str, float] = {}

    def run(self) -> None:
        try:
            while not self._stop.is_set():
                try:
                    pause = self._round()
                    self._database.timeouts = 0
                except (InvalidArgumentError, AuthError) as error:
                    _log.error("outbox %r: the relay has stopped: %s", self._name, error)
                    raise
                except Exception as error:
                    pause = _RENEW_SECONDS
                    self._warn(WAITING, repr(error))
                self._sender.wait(pause)
        finally:
            self._finish()

    def _round(self) -> float:
        """Publish one batch, and return how long to wait before the next one."""
        self._record()
        self._renew()
        if not self._leased:
            return _RENEW_SECONDS
        if self._is_due("status"):
            if (status := self._database.call(self._rows.status)).oldest_age > WARN_SECONDS:
                _log.warning("outbox %r is behind: %s, publishing %d", self._name, status, len(self._sender.running))
            self._others.warn_of_unrelayed(self._database)
        start = time.monotonic()
        batch = self._database.call(self._rows.read, self._sender.room_for_retries())
        # A read is slow if it passes many blocked events, and must not keep the database busy then.
        pause = min(max(self._poll_interval, 4 * (time.monotonic() - start)), _RENEW_SECONDS)
        self._sender.send(batch, self._stop)
        return 0 if self._sender.confirmed else pause

    def _record(self) -> None:
        """Store the results, and hide running attempts, and so their order keys, from the next read."""
        sender = self._sender
        sender.collect()
        if sender.confirmed:
            self._database.call(self._rows.execute_for, "delete", list(sender.confirmed))
            sender.confirmed.clear()
        while sender.failed:
            row = sender.failed[0]
            self._warn(_FAILED, row.id, text(row.key), row.failures + 1, text(row.order_key), row.error)
            delay_ms = min(1000 * 2 ** min(row.failures, 5), 30_000) * random.uniform(0.5, 1)
            error = row.error or ""
            row.error = error.encode("ascii", "replace").decode()  # for a retry, in case the encoding is rejected
            self._execute("fail", int(delay_ms), error, row.id, row.created_at)
            del sender.failed[0]
        if sender.running:
            self._database.call(self._rows.execute_for, "hold", list(sender.running))

    def _renew(self) -> None:
        """Take or extend the lease, which only prevents duplicates. Order does not depend on it."""
        if time.monotonic() - self._renewed_at < _RENEW_SECONDS:
            return
        if not self._leased:
            self._sender.failing_since = math.inf
            self._execute("register", self._name)
        failing = time.monotonic() - self._sender.failing_since > _OFFER_SECONDS
        leased = self._execute("lease", self._owner, int(failing), self._name, self._owner) > 0
        if leased != self._leased:
            _log.info("outbox %r: relay %s is %s", self._name, self._owner, "active" if leased else "on standby")
        self._leased, self._renewed_at = leased, time.monotonic()

    def _finish(self) -> None:
        """Let another relay continue at once, and without duplicates if all attempts end in time."""
        deadline = time.monotonic() + GRACE_SECONDS
        try:
            while self._sender.running and self._sender.wait(deadline - time.monotonic()):
                pass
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
