"""An event that threads and the tasks of any event loop can wait for."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass


class Latch:
    """Once set, it stays set. A listener may be called more than once."""

    def __init__(self) -> None:
        self.is_set = False
        self.listeners: set[Callable[[], object]] = set()

    def release(self) -> None:
        self.is_set = True
        for listener in list(self.listeners):
            listener()


@dataclass(frozen=True)
class Wait:
    """A step that waits until one of the latches is set, or for the timeout. The reply is None."""

    latches: tuple[Latch, ...]
    timeout: float
    protected: bool = False

    def block(self) -> None:
        event = threading.Event()
        with self._listening(event.set):
            event.wait(self.timeout)

    async def suspend(self) -> None:
        loop, event = asyncio.get_running_loop(), asyncio.Event()

        def wake() -> None:
            with suppress(RuntimeError):  # the event loop is closed
                loop.call_soon_threadsafe(event.set)

        timer = loop.call_later(self.timeout, event.set)
        try:
            with self._listening(wake):
                await event.wait()
        finally:
            timer.cancel()

    @contextmanager
    def _listening(self, wake: Callable[[], None]) -> Iterator[None]:
        try:
            for latch in self.latches:
                latch.listeners.add(wake)
                if latch.is_set:
                    wake()
            yield
        finally:
            for latch in self.latches:
                latch.listeners.discard(wake)
