"""The background work of sessions, in threads or in asyncio tasks."""

import asyncio
import threading
import time
from collections.abc import Callable, Coroutine
from typing import Any, Generic, Protocol, TypeVar

from .._errors import KvonceError
from .._latch import Latch
from .async_runner import AsyncRunner
from .async_watch import AsyncWatch
from .flow import Flow
from .runner import Runner
from .sync_watch import Watch
from .watch import WatchOptions, WatchState

T = TypeVar("T")
_NewState = Callable[[None, WatchOptions], WatchState]

_WATCH_RETRY_DELAY = 1.0


class Background(Protocol):
    """Starts work that does not keep the process alive, and releases `done` however it ends."""

    def start(self, flow: Flow[None], done: Latch) -> None: ...

    def await_change(self, options: WatchOptions, done: Latch) -> Callable[[], object]:
        """Watch until the first change, or until shortly after an error. Return a stop function."""


class Job(Generic[T]):
    """A flow in the background. Once it is `done`, it has a `value` unless it has an `error`."""

    value: T

    def __init__(self) -> None:
        self.done = Latch()
        self.error: KvonceError | None = KvonceError(
            "the session's thread or task was cancelled, or could not start", "CANCELLED", "not_applied"
        )

    def start(self, background: Background, flow: Flow[T]) -> None:
        background.start(self._run(flow), self.done)

    def _run(self, flow: Flow[T]) -> Flow[None]:
        try:
            self.value = yield from flow
            self.error = None
        except KvonceError as error:
            self.error = error


class SingleJob(Generic[T]):
    """Runs a flow at most once at a time."""

    def __init__(self, background: Background) -> None:
        self._background = background
        self._mutex = threading.Lock()
        self._job: Job[T] | None = None

    def ensure(self, flow: Callable[[], Flow[T]]) -> Job[T]:
        with self._mutex:
            if self._job and not self._job.done.is_set:
                return self._job
            job = self._job = Job()
        job.start(self._background, flow())  # under gevent, this switches to other greenlets
        return job


class Threads:
    def __init__(self, runner: Runner, state: _NewState, watch: Callable[[WatchState], Watch]) -> None:
        self._runner, self._state, self._watch = runner, state, watch

    def start(self, flow: Flow[None], done: Latch) -> None:
        self._start(lambda: self._runner.run(flow), done)

    def await_change(self, options: WatchOptions, done: Latch) -> Callable[[], object]:
        watch = self._watch(self._state(None, options))

        def follow() -> None:
            try:
                with watch:
                    next(watch, None)
            except KvonceError:
                time.sleep(_WATCH_RETRY_DELAY)

        self._start(follow, done)
        return watch.close

    def _start(self, work: Callable[[], None], done: Latch) -> None:
        def run() -> None:
            try:
                work()
            finally:
                done.release()

        try:
            threading.Thread(target=run, name="kvonce-session", daemon=True).start()
        except BaseException:
            done.release()
            raise


class Tasks:
    def __init__(self, runner: AsyncRunner, state: _NewState, watch: Callable[[WatchState], AsyncWatch]) -> None:
        self._runner, self._state, self._watch = runner, state, watch
        self._tasks: set[asyncio.Task[None]] = set()  # the event loop keeps only a weak reference

    def start(self, flow: Flow[None], done: Latch) -> None:
        self._start(self._runner.run(flow, shield=False), done)

    def await_change(self, options: WatchOptions, done: Latch) -> Callable[[], object]:
        watch = self._watch(self._state(None, options))

        async def follow() -> None:
            try:
                async with watch:
                    await anext(watch, None)
            except KvonceError:
                await asyncio.sleep(_WATCH_RETRY_DELAY)

        return self._start(follow(), done).cancel

    async def stop(self) -> None:
        if tasks := [task for task in list(self._tasks) if task.get_loop() is asyncio.get_running_loop()]:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)

    def _start(self, work: Coroutine[Any, Any, None], done: Latch) -> asyncio.Task[None]:
        task = asyncio.create_task(work, name="kvonce-session")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        task.add_done_callback(lambda _: done.release())
        return task
