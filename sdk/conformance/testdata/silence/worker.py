"""Makes one attempt for each line of its input, which is the handler's statement."""

import contextlib
import sys
import time
from typing import Any

import kvonce
import psycopg
import pymysql

name, port = sys.argv[1:]


def connect() -> Any:
    if name == "psycopg":
        return kvonce.limit_reads(psycopg.connect(f"postgres://postgres@127.0.0.1:{port}/postgres"), timeout=1)
    return pymysql.connect(
        host="127.0.0.1", port=int(port), user="root", database="mysql", read_timeout=1, write_timeout=1
    )


def handle(connection: Any, message: kvonce.BrokerMessage) -> None:
    connection.cursor().execute(message.body.decode())
    if b"pause" in message.body:
        time.sleep(1.2)


inbox = kvonce.SqlInbox("postgres" if name == "psycopg" else "mysql", name, table_prefix=name)
consumer = kvonce.SqlConsumer(inbox, connect, key=lambda message: message.body[-8:], handler=handle, max_attempts=999)
for line in sys.stdin:
    status = "waiting"
    if line.strip() == "create":
        with contextlib.suppress(psycopg.Error, pymysql.Error, kvonce.KvonceError), connect() as connection:
            inbox.create_schema(connection)
            status = "applied"
    else:
        status = consumer.attempt(kvonce.BrokerMessage(line.strip().encode())).status
    print(status, flush=True)
