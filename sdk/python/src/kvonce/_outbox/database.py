"""A relay's connection. It has its own thread, because no call of a blocking driver can be interrupted."""

import logging
import sys
import threading
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import Future, wait
from contextlib import suppress
from queue import SimpleQueue
from typing import Any

from .._errors import invalid
from .._sql.session import T, Work, run_blocking, type_name
from .._sql.tables import explained

_log = logging.getLogger("kvonce")

GRACE_SECONDS = 5.0
WARN_SECONDS = 15.0
WAITING = "outbox %r: the relay is waiting for the database; check its connections, locks and standby: %s"
_TIMEOUT_SECONDS = 20.0

_Calls = SimpleQueue[tuple[Work[Any], Future[Any]] | None]


class Database:
    def __init__(
        self, name: str, connect: Callable[[], object], dialect: str, check: Work[None], stop: threading.Event
    ) -> None:
        self._name = name
        self._connect = connect
        self._dialect = dialect
        self._check = check
        self._stop = stop
        self._calls: _Calls | None = None
        self.timeouts = 0  # since the last complete round

    def call(self, function: Callable[..., Coroutine[Any, Any, T]], *args: object) -> T:
        """Run `function(session, *args)`. After any error, the next call opens a new connection."""
        if self._calls is None:
            calls: _Calls = SimpleQueue()
            threading.Thread(target=self._serve, args=(calls,), name="kvonce-outbox-database", daemon=True).start()
            self._calls = calls
        future: Future[T] = Future()
        self._calls.put((lambda session: function(session, *args), future))
        try:
            self._await(future)
            return future.result()
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        if self._calls:
            self._calls.put(None)
        self._calls = None

    def _await(self, future: Future[Any]) -> None:
        # An abandoned connection may stay open, so a long wait for a lock must not use up the server's.
        timeout = _TIMEOUT_SECONDS * 2 ** min(self.timeouts, 4)
        start, warn_at = time.monotonic(), WARN_SECONDS
        while not wait([future], 0.1).done:
            waited = time.monotonic() - start
            if waited > (GRACE_SECONDS if self._stop.is_set() else timeout):
                self.timeouts += 1
                raise TimeoutError(f"no response for {waited:.0f} s")
            if waited > warn_at:
                warn_at += WARN_SECONDS
                _log.warning(WAITING, self._name, f"no response for {waited:.0f} s")

    def _serve(self, calls: _Calls) -> None:
        opened: Any = None
        while call := calls.get():
            work, future = call
            try:
                if opened is None:
                    opened = self._connect()
                    connection = _with_autocommit(opened)
                    run_blocking(connection, self._dialect, self._check)
                    if hasattr(connection, "text_factory"):  # sqlite3 would fail a whole page for invalid UTF-8.
                        connection.text_factory = _text_or_bytes
                with explained("the relay cannot use its tables"):
                    future.set_result(run_blocking(connection, self._dialect, work))
            except BaseException as error:
                future.set_exception(error)
        with suppress(Exception):  # The connection may be lost, or may not have been opened.
            opened.close()


def _with_autocommit(connection: Any) -> Any:
    """A relay that froze between a statement and its commit would keep its locks."""
    if hasattr(connection, "in_atomic_block"):  # Django
        connection.set_autocommit(True)
        return connection
    if hasattr(connection, "exec_driver_sql"):
        connection = connection.connection
    if hasattr(connection, "dbapi_connection"):
        connection.detach()  # SQLAlchemy's pool must not hand it out with autocommit on.
        connection = connection.dbapi_connection
    is_sqlite = isinstance(connection, getattr(sys.modules.get("sqlite3"), "Connection", ()))
    if not is_sqlite and not hasattr(connection, "autocommit"):
        accepted = "a blocking DB-API connection, SQLAlchemy's Connection or Django's connection"
        raise invalid(f"connect must return {accepted}, not {type_name(connection)}")
    connection.commit()
    if not hasattr(connection, "autocommit"):  # sqlite3 before Python 3.12
        connection.isolation_level = None
    elif callable(connection.autocommit):
        connection.autocommit(True)
    else:
        connection.autocommit = True
    return connection


def _text_or_bytes(column: bytes) -> str | bytes:
    try:
        return column.decode()
    except UnicodeDecodeError:
        return column
