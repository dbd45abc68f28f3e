"""Every framework's adapter calls `attempt` or `attempt_async`, which warn of stale messages."""

import asyncio
import contextlib
import re
import sqlite3
import time

import kvonce


def test_stale_messages_cause_few_warnings(caplog, monkeypatch, tmp_path):
    def connect():
        return sqlite3.connect(tmp_path / "inbox.db", check_same_thread=False)

    inbox = kvonce.SqlInbox("sqlite", "payments")
    with contextlib.closing(connect()) as connection:
        inbox.create_schema(connection)
    worker = kvonce.SqlConsumer(
        inbox, connect, key=lambda m: m.body, entity=lambda m: ("e", m.json()), handler=lambda *_: None
    )
    with contextlib.closing(worker):
        for sequence in range(20, 7, -1):
            worker.attempt(kvonce.BrokerMessage(b"%d" % sequence))
        monotonic = time.monotonic
        monkeypatch.setattr(time, "monotonic", lambda: monotonic() + 3600)
        asyncio.run(worker.attempt_async(kvonce.BrokerMessage(b"1")))
    assert re.findall(r"WARNING.*a stale message.*\((\d+) so far.*reconcile", caplog.text) == ["1", "10", "13"]
