"""Reusable threads for the blocking client's attempts.

A new thread for each write would add half to its CPU time. ThreadPoolExecutor does not fit, because
its threads delay the exit of the process, and it accepts no work from an exit handler.
"""

import os
import sys
import threading
from collections.abc import Callable

_IDLE = 1.0  # a thread exits after this long without work, so nothing has to stop it

# All clients of a process share the threads. A forked child has none of its parent's.
_idle_by_process: "dict[int, list[_Worker]]" = {}


def start_in_thread(work: Callable[[], None]) -> None:
    """Run a function at once. Raise RuntimeError if no thread can start."""
    if sys.is_finalizing():  # no other thread runs, and Python 3.11 would wait for one forever
        raise RuntimeError("the interpreter is exiting")
    idle = _idle_by_process.setdefault(os.getpid(), [])
    try:
        worker = idle.pop()
    except IndexError:
        worker = _Worker(idle)
    worker.assign(work)


class _Worker:
    def __init__(self, idle: "list[_Worker]") -> None:
        self._idle = idle
        self._work: list[Callable[[], None]] = []
        self._assigned = threading.Semaphore(0)
        threading.Thread(target=self._serve, name="kvonce-attempt", daemon=True).start()

    def assign(self, work: Callable[[], None]) -> None:
        self._work.append(work)
        self._assigned.release()

    def _serve(self) -> None:
        while self._await_work():
            self._work.pop()()
            self._idle.append(self)

    def _await_work(self) -> bool:
        if self._assigned.acquire(timeout=_IDLE):
            return True
        try:
            self._idle.remove(self)
        except ValueError:  # a caller has just taken this worker
            return self._assigned.acquire()
        return False
