"""Forks three children during a write: `write_fork.py register|write`, where the write waits at that request.

Under gevent, the children inherit the call. It prints the writes that each process sends.
"""

# ruff: noqa: E402 - the patch must precede the other imports
from gevent import monkey

monkey.patch_all()

import os
import signal
import sys

import gevent
import kvonce
from gevent.event import Event
from support import RESET, Nodes, ok, registered

parent = os.getpid()
waiting, forked = Event(), Event()


def wait_at(stage):
    """Fail the first request of the stage after the fork, so that every process would send it again."""
    if stage == sys.argv[1] and not waiting.is_set():
        waiting.set()
        forked.wait()
        raise RESET


def register(_):
    wait_at("register")
    return registered(str(os.getpid()))


def write(request):
    wait_at("write")
    assert request.url.params["client_id"] == str(os.getpid())
    sender = "parent" if os.getpid() == parent else "child"
    os.write(1, f"{sender} {request.url.path} {request.url.params['sequence']}\n".encode())
    return ok(value=1)


def try_write(key=None):
    try:
        return client.increment("inherited", idempotency_key=key)
    except kvonce.KvonceError as error:
        return error


def run_child():
    signal.alarm(120)
    forked.set()
    error = call.get()
    assert error.outcome == "unknown"
    assert try_write(error.idempotency_key).outcome == "unknown"
    client.increment("own")


client = Nodes(write, register=[register]).client()
call = gevent.spawn(try_write)
waiting.wait()
children = []
for _ in range(3):
    if not (child := os.fork()):
        run_child()
        os._exit(0)
    children.append(child)
forked.set()
assert call.get() == 1
assert [os.waitpid(child, 0)[1] for child in children] == [0, 0, 0]
