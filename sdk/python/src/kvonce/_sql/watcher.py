"""Warns of slow calls of the SQL inbox and outbox, from one thread per process.

A call only registers itself. Under gevent, waiting for a thread to start would run other greenlets
while the caller holds locks, and one that needs those locks would block the process in its driver.
"""

import importlib
import logging
import os
import sys
import time
from contextlib import suppress
from typing import Any

_log = logging.getLogger("kvonce")

_SLOW_SECONDS = 30.0
_POLL_SECONDS = 1.0
_SLOW = "a call of the SQL inbox or outbox has taken %g s; it may be waiting for a lock or a replica"

# Each running call that has not caused a warning, with its start time.
calls: dict[object, float] = {}
_started = False


def start_watcher() -> None:
    """Start the thread unless it is running. A race starts two, which is harmless."""
    global _started
    if not _started:
        with suppress(RuntimeError):  # The interpreter is exiting, or has no more threads.
            _unpatched("_thread", "start_new_thread")(_watch, (_unpatched("time", "sleep"),))
            _started = True


def _unpatched(module: str, name: str) -> Any:
    """A greenlet could not report a call that blocks in a driver, and gevent.wait() would never return."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey.get_original(module, name) if monkey else getattr(importlib.import_module(module), name)


def _watch(sleep: Any) -> None:
    while True:
        sleep(_POLL_SECONDS)
        for call, start in calls.copy().items():
            if time.monotonic() - start >= _SLOW_SECONDS and calls.pop(call, None) is not None:
                _log.warning(_SLOW, _SLOW_SECONDS)


def _restart_after_fork() -> None:
    global _started
    calls.clear()
    if _started:
        _started = False
        start_watcher()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_restart_after_fork)
