"""Passes the messages in its argument to the SQL inbox, and prints each result or error code.

KVONCE_TEST_DIALECT selects the database, which is PostgreSQL by default.
"""

import json
import os
import sqlite3
import sys

import kvonce
import psycopg2
import pymysql


def connect(dialect):
    if dialect == "sqlite":
        return sqlite3.connect(os.environ["KVONCE_TEST_SQLITE"])
    if dialect == "mysql":
        connection = pymysql.connect(unix_socket=os.environ["KVONCE_TEST_MYSQL"], user="root")
        connection.query("CREATE DATABASE IF NOT EXISTS shared")
        connection.select_db("shared")
        return connection
    return psycopg2.connect("")


dialect = os.environ.get("KVONCE_TEST_DIALECT", "postgres")
inbox = kvonce.SqlInbox(dialect, "payments", table_prefix="shared")
connection = connect(dialect)
inbox.create_schema(connection)
for message in json.loads(sys.argv[1]):
    if "import" in message:
        keys = (key.encode() if " " in key else key for key in message.pop("import"))
        report = inbox.import_keys(connection, keys, **message)
        print(f"{report.imported} imported, {report.found} found")
        continue
    if dialect == "sqlite":
        connection.execute("BEGIN IMMEDIATE")
    if "raw" in message:
        message["fingerprint"] = kvonce.RawFingerprint(message.pop("raw"))
    try:
        result = inbox.once(connection, fn=lambda _: {"by": "python é"}, **message)
        print(json.dumps(result, ensure_ascii=False, separators=(",", ":")))
    except kvonce.KvonceError as error:
        print(error.code)
    connection.commit()
