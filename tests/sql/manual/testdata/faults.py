"""Fails the manual's handler after its change, depending on the payment's ID."""

import os
import signal
import time
from pathlib import Path

import kvonce

LEASE = 600 if "HOLD" in os.environ else 5


def after(handler):
    def handle(context, message):
        handler(context, message)
        payment = message.json()["id"]
        if payment == "held" and "HOLD" in os.environ:
            Path("holding").touch()
            while not Path("released").exists():
                time.sleep(0.1)
            raise kvonce.RetryLater("the worker can have it")
        if payment == "kills" and not Path("killed").exists():
            Path("killed").touch()
            os.kill(os.getpid(), signal.SIGKILL)
        if payment == "poison":
            raise ValueError("a bug in the handler")
        if payment == "rejected" and not Path("fixed").exists():
            raise kvonce.GiveUp("no such account")

    return handle
