"""Passes the messages in its argument to the SQL inbox, and prints each result or error code."""

import json
import sys

import kvonce
import psycopg2

inbox = kvonce.SqlInbox("postgres", "payments", table_prefix="shared")
connection = psycopg2.connect("")
for message in json.loads(sys.argv[1]):
    try:
        result = inbox.once(connection, fn=lambda _: {"by": "python é"}, **message)
        print(json.dumps(result, ensure_ascii=False, separators=(",", ":")))
    except kvonce.KvonceError as error:
        print(error.code)
    connection.commit()
