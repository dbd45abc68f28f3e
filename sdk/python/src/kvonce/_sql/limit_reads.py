"""A timeout for a psycopg connection whose server has gone silent."""

import logging
import socket
import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import Any, TypeVar

from .._encoding import Duration, to_seconds
from .._errors import invalid
from .session import LIBPQ_ACTIVE, type_name

T = TypeVar("T")

_log = logging.getLogger("kvonce")

_MAX_POLL_SECONDS = 1.0
_MIN_POLLS = 10
_CLOSED = (
    "closed a database connection that was busy for %g s; if the database is healthy, raise the timeout of limit_reads"
)


def limit_reads(loan: AbstractContextManager[T], timeout: Duration = 60) -> AbstractContextManager[T]:
    """Close a blocking psycopg 3 connection when the server has not responded within `timeout`.

    `loan` is a context manager that provides the connection, such as `pool.connection()`. psycopg
    has no read timeout, so a statement would otherwise wait forever behind a silent proxy. The
    timeout must exceed your longest statement, or series of statements without a pause.

    The limit applies only inside the block. So commit there, as a `SqlConsumer` does, and do not
    set the pool's `check`. Each dead connection in a pool costs one timeout.
    """
    seconds = to_seconds("timeout", timeout)
    if not hasattr(type(loan), "__enter__"):
        raise invalid(f"loan must be a blocking context manager, such as pool.connection(), not {type_name(loan)}")
    return _borrow(loan, seconds)


@contextmanager
def _borrow(loan: AbstractContextManager[T], seconds: float) -> Iterator[T]:
    with loan as connection:
        if not hasattr(connection, "pgconn"):
            raise invalid(
                f"limit_reads needs a blocking psycopg 3 connection, not {type_name(connection)}; "
                "use that driver's own timeouts"
            )
        with _watched(connection, seconds):
            yield connection


@contextmanager
def _watched(connection: Any, seconds: float) -> Iterator[None]:
    # If the caller closes the connection, another socket can get its descriptor. A duplicate keeps
    # referring to the original socket.
    descriptor = socket.dup(connection.fileno())
    with socket.socket(fileno=descriptor) as duplicate:
        done = threading.Event()
        arguments = (connection, duplicate, seconds, done)
        watcher = threading.Thread(target=_watch, args=arguments, name="kvonce-limit-reads", daemon=True)
        watcher.start()
        try:
            yield
        finally:
            done.set()
            watcher.join()  # The duplicate is closed next, and the pool lends the connection again.


def _watch(connection: Any, duplicate: socket.socket, seconds: float, done: threading.Event) -> None:
    interval = min(seconds / _MIN_POLLS, _MAX_POLL_SECONDS)
    busy_seconds = 0.0  # A clock would also count a pause of this process as the server's silence.
    while busy_seconds <= seconds:
        if done.wait(interval):
            return
        is_busy = connection.pgconn.transaction_status == LIBPQ_ACTIVE
        busy_seconds = busy_seconds + interval if is_busy else 0.0
    with suppress(OSError):  # The server may have just closed it.
        duplicate.shutdown(socket.SHUT_RDWR)  # Unlike close, this wakes the thread that is waiting.
    _log.warning(_CLOSED, seconds)
