import asyncio
import selectors
import threading
from concurrent.futures import FIRST_COMPLETED, wait

import kvonce
import pytest
from kvonce._inbox import lease as _lease
from kvonce._inbox import once as _once
from kvonce._store import cluster as _cluster
from kvonce._store import kv as _kv
from kvonce._store import new_write as _new_write
from kvonce._store import pool as _pool
from kvonce._store import recent as _recent
from kvonce._store import runner as _runner
from kvonce._store import shared_registration as _shared_registration
from kvonce._store.fallback_log import FallbackLog
from support import BlockingAsyncClient


@pytest.fixture(params=[kvonce.Client, BlockingAsyncClient], ids=["sync", "async"])
def kind(request):
    return request.param


@pytest.fixture(autouse=True)
def patient_attempts(request, monkeypatch):
    """In real time, a stalled machine must not cause a retry that the test did not script."""
    if "clock" not in request.fixturenames:
        monkeypatch.setattr(_cluster, "_FIRST_ATTEMPT_LIMIT", 120)


@pytest.fixture(autouse=True)
def unregistered_process(monkeypatch):
    """The tests' scripted clusters have the same endpoints, so they would share a registration."""
    monkeypatch.setattr(_shared_registration, "_tables", {})
    monkeypatch.setattr(_new_write, "fallback_log", FallbackLog())


@pytest.fixture
def single_attempt(monkeypatch):
    """A call times out after one failed attempt. A short timeout could expire before that attempt."""
    monkeypatch.setattr(_cluster, "_reserve", lambda timeout: timeout)


@pytest.fixture(autouse=True)
def no_pending_completions(monkeypatch):
    """A thread that outlived its test's patches would advance the next test's clock."""
    yield
    for thread in threading.enumerate():
        if thread.name.startswith("kvonce-completion"):
            thread.join(30)
            assert not thread.is_alive(), "close the client"


class VirtualSelector(selectors.SelectSelector):
    """Advances the clock instead of waiting."""

    def __init__(self, clock):
        super().__init__()
        self._clock = clock

    def select(self, timeout=None):
        assert timeout is not None, "the test is blocked forever"
        self._clock.now += timeout
        return super().select(0)


class Clock:
    """Virtual time, so that tests of deadlines never depend on speed."""

    def __init__(self):
        self.now = 0.0
        self.sleeps = []

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        self.sleeps.append(seconds)
        self.now += seconds

    def after(self, seconds, reply):
        def delayed(request):
            self.now += seconds
            return reply

        return delayed

    def run(self, coroutine):
        """Run asyncio code, which must use no thread."""
        loop = asyncio.SelectorEventLoop(VirtualSelector(self))
        loop.time = self.monotonic
        with asyncio.Runner(loop_factory=lambda: loop) as runner:
            return runner.run(coroutine)


@pytest.fixture
def clock(monkeypatch):
    clock = Clock()
    for module in (_cluster, _kv, _lease, _new_write, _once, _pool, _recent, _runner):
        monkeypatch.setattr(module, "time", clock)
    # An attempt's thread runs in real time, in which a stalled machine must not make it slow.
    monkeypatch.setattr(_runner, "_wait_for_first", lambda attempts, _: wait(attempts, 120, FIRST_COMPLETED))
    return clock
