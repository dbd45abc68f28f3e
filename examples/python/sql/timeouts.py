"""Closes a database connection that has gone silent. See docs/sql/python.md.

With psycopg, pass `lambda: limited(pool.connection())` to the consumer. It limits a statement, or a
series of statements without a pause, and each dead connection in the pool costs one timeout. Do not
set the pool's check, which runs before the limit starts and can wait forever.
"""

import logging
import socket
import threading
from contextlib import contextmanager

MYSQL_TIMEOUTS = {"read_timeout": 60, "write_timeout": 60}  # for pymysql.connect


def watch(connection, wire, done):
    busy = 0
    while busy < 60:
        if done.wait(1):
            return
        busy = busy + 1 if connection.info.transaction_status.name == "ACTIVE" else 0
    logging.getLogger(__name__).warning("closing a database connection that has been busy for %d s", busy)
    wire.shutdown(socket.SHUT_RDWR)


@contextmanager
def limited(loan):
    with loan as connection, socket.socket(fileno=socket.dup(connection.fileno())) as wire:
        done = threading.Event()
        threading.Thread(target=watch, args=(connection, wire, done), daemon=True).start()
        try:
            yield connection
        finally:
            done.set()
