"""The consumer that the Celery recipe imports. The name of an order says how its handler fails."""

import os
import signal
from pathlib import Path

import kvonce
import shop


def send_invoice(attempt: kvonce.Attempt, message: kvonce.BrokerMessage) -> None:
    order = message.json()
    shop.send_invoice(order, attempt.idempotency_key)
    with Path(f"{order}.runs").open("ab") as runs:
        runs.write(b".")
        if order == "outage" and runs.tell() <= 5:
            raise kvonce.RetryLater("the provider is down")
    if order == "always-fails":
        raise ValueError("no such customer")
    if order == "crashes":
        os.kill(os.getpid(), signal.SIGKILL)


client = kvonce.Client(os.environ["KVONCE_ENDPOINTS"], token=os.environ["KVONCE_TOKEN"])
consumer = kvonce.ClusterConsumer(
    client,
    "invoices",
    key=lambda message: message.json(),
    handler=send_invoice,
    rerunnable=True,
    lease=5,
    max_attempts=3,
    max_crashes=3,
    backoff=(0.1, 0.5),
)
