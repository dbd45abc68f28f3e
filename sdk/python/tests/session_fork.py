"""Forks a process that holds a lock: `session_fork.py threads|gevent ENDPOINTS CA_FILE`.

The conformance suite runs it. Under gevent, the parent's background greenlets survive the fork.
"""

import sys

if sys.argv[1] == "gevent":
    from gevent import monkey

    monkey.patch_all()

import gc
import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import httpx
import kvonce

TTL = 15
prefix = f"fork/{sys.argv[1]}/"
requests = []
handle_request = httpx.HTTPTransport.handle_request


def record(transport, request):
    requests.append(request.url)
    return handle_request(transport, request)


def client_ids():
    return {url.params["client_id"] for url in requests if "client_id" in url.params}


def raises(code, call):
    try:
        call()
    except kvonce.KvonceError as error:
        return error.code == code
    return False


def run_child(session, lock, lifetime):
    signal.alarm(240)  # the suite can stop only the parent
    requests.clear()
    assert lock.lost.is_set()
    assert raises("EPHEMERAL_LOST", lifetime.check)
    assert raises("LOCK_LOST", lambda: lock.increment(prefix + "counter"))
    assert raises("LOCK_HELD", lambda: session.lock(prefix + "lock", ttl=TTL, wait=0))
    assert session.increment(prefix + "counter") == 21
    session.put_ephemeral(prefix + "child", "")
    names = {url.params["name"] for url in requests if url.path.endswith("/register")}
    assert {name.rpartition(":")[2] for name in names} == {f"{os.getpid()}", f"{os.getpid()}(locks)"}
    # By the time of its own fourth keepalive, the parent's would have been due too.
    while sum(url.path.endswith("/keepalive") for url in requests) < 4:
        time.sleep(0.05)


def main():
    with (
        kvonce.Client(sys.argv[2], token=os.environ["KVONCE_TOKEN"], ca_file=sys.argv[3], timeout=60) as client,
        client.session(ttl=TTL) as session,
        session.lock(prefix + "lock", ttl=TTL) as lock,
    ):
        lifetime = session.put_ephemeral(prefix + "parent", "")
        with ThreadPoolExecutor(4) as pool:
            assert sorted(pool.map(lock.increment, [prefix + "counter"] * 20)) == list(range(1, 21))
        inherited = client_ids()
        if not (child := os.fork()):
            run_child(session, lock, lifetime)
            return inherited  # which closes the lock, the session and the client
        assert os.waitpid(child, 0)[1] == 0
        lifetime.check()
        assert client.get(prefix + "parent")
        assert not client.get(prefix + "child")
        assert lock.increment(prefix + "counter") == 22
        assert client_ids() == inherited
    return None


httpx.HTTPTransport.handle_request = record
if inherited := main():
    gc.collect()
    assert len(inherited) == 2
    assert not client_ids() & inherited
    print("child passed")
else:
    print("parent passed")
