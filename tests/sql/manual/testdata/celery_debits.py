"""The consumer of celery_cases.py. A payment says how its handler fails."""

import os
from pathlib import Path

import celery
import kvonce
import psycopg


def debit(connection: psycopg.Connection, message: kvonce.BrokerMessage) -> None:
    payment = message.properties
    connection.execute("INSERT INTO debits (payment) VALUES (%s)", (payment["id"],))
    fault = payment.pop("fault", None)  # This must change neither a retry nor a dead letter.
    if fault == "retries":
        celery.current_task.retry(countdown=0)
    if fault == "replaces":
        celery.current_task.replace(celery.current_task.s({"id": f"after {payment['id']}"}))
    if fault in ("stores", "stores and ignores"):
        celery.current_task.update_state(state="SUCCESS", meta="stored")
    if fault in ("ignores", "stores and ignores"):
        raise celery.exceptions.Ignore
    if fault == "rejects":
        raise celery.exceptions.Reject(requeue=False)
    if fault == "exits" and not Path("exited").exists():
        Path("exited").touch()
        raise SystemExit(1)
    if fault == "gives up" and not Path(f"{payment['id']}.fixed").exists():
        raise kvonce.GiveUp("no such account")


def connect() -> psycopg.Connection:
    return psycopg.connect(os.environ["DATABASE_URL"])


consumer = kvonce.SqlConsumer(
    kvonce.SqlInbox("postgres", os.environ["QUEUE"]),
    connect,
    key=lambda message: message.json()["id"],
    handler=debit,
    max_attempts=3,
    backoff=(0.01, 0.01),
)
