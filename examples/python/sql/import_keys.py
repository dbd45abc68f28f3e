"""Imports the keys of another deduplicator. See docs/sql/python.md.

For a file, open it with encoding="utf-8-sig", skip its empty lines, and remove the line endings.
"""

import logging

import kvonce
import psycopg

logging.basicConfig(level=logging.INFO)  # shows the progress every 10 s
inbox = kvonce.SqlInbox("postgres", "debits")
with psycopg.connect() as source, psycopg.connect() as connection:
    inbox.create_schema(connection)
    rows = source.cursor().stream("SELECT message_id::text FROM processed_messages")
    report = inbox.import_keys(connection, (key for (key,) in rows))
print(report.imported, report.found, report.rejected)
