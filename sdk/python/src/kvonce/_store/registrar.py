"""Registers a session when it first writes, and again after its registration has ended."""

import os
import time
import weakref
from collections.abc import Callable, Iterable
from typing import TypeVar

import httpx

from .._errors import KvonceError, UnavailableError
from .._latch import Wait
from .._lifetime import now
from .background import Background, SingleJob
from .cluster import Cluster
from .flow import Flow, Sleep
from .identity import is_over, random_hex, register_request
from .registration import Registration, Write

T = TypeVar("T")

_MAX_RESENDS = 3
_DRAIN_POLL = 0.01


class Registrar:
    """Keeps a session registered with the cluster, and sends its writes.

    It registers on first use, and again after a registration has ended. Only the process that
    created it can use or close it, so a forked child never shares its parent's registration.
    """

    def __init__(self, cluster: Cluster, background: Background, lost: Callable[[str], KvonceError], query: str):
        self.cluster, self.background, self.lost = cluster, background, lost
        self.pid = os.getpid()
        self.closed = False
        self.current: Registration | None = None
        self._query = query
        self._registering: SingleJob[None] = SingleJob(background)

    def write(self, body: bytes, parse: Callable[[Registration, httpx.Response], T], timeout: float) -> Flow[T]:
        """Send a transaction. It moves to a new registration only if it can never run under the old."""
        deadline, resends = time.monotonic() + timeout, 0
        while True:
            registration = yield from self._registration(deadline)
            try:
                return (yield from Write(registration, body, parse).send(deadline - time.monotonic()))
            except KvonceError as error:
                resends += 1
                if not is_over(error) or error.outcome != "not_applied" or resends > _MAX_RESENDS:
                    raise

    def _check_open(self) -> None:
        if self.closed or self.pid != os.getpid():
            raise closed_error()

    def _registration(self, deadline: float) -> Flow[Registration]:
        tried = False

        def register() -> Flow[None]:
            nonlocal tried
            tried = True
            return self._register(deadline)

        while True:
            timeout = deadline - time.monotonic()
            self._check_open()
            if timeout <= 0:
                raise UnavailableError("timed out while registering the session", "UNAVAILABLE", "not_applied")
            if (current := self.current) and current.term.remaining():
                return current
            # The job is shared, so it must survive the cancellation of the write that started it.
            job = self._registering.ensure(register)
            yield Wait((job.done,), timeout)
            if tried and job.done.is_set and job.error:  # another write's job may have had less time
                raise job.error

    def _register(self, deadline: float) -> Flow[None]:
        if self.current and self.current.term.remaining():  # another job has just finished
            return
        sent = now()

        def stamp() -> str:
            self._check_open()
            return ""

        request = register_request(self._query, random_hex(), stamp)
        try:
            registered = yield from self.cluster.call(request, max(deadline - time.monotonic(), 0.001))
        except KvonceError as error:
            error.outcome = "not_applied"
            raise
        registration = Registration(self, registered, sent)
        yield from registration.restart_if_late(max(deadline - time.monotonic(), 0.001))
        self.current = registration


class Registrars:
    """A set that does not keep an unused registrar alive."""

    def __init__(self) -> None:
        self._members: set[weakref.ref[Registrar]] = set()  # unlike a WeakSet, it is copied atomically

    def add(self, registrar: Registrar) -> None:
        self._members.add(weakref.ref(registrar, self._members.discard))

    def close(self, timeout: float) -> Flow[None]:
        return close_all([registrar for member in list(self._members) if (registrar := member())], timeout)


def close_all(registrars: Iterable[Registrar], timeout: float) -> Flow[None]:
    """Give writes half of the timeout to finish, then signal every loss, and then cause it."""
    started = time.monotonic()
    own = [registrar for registrar in registrars if registrar.pid == os.getpid()]
    for registrar in own:
        registrar.closed = True
    registrations = [registrar.current for registrar in own if registrar.current]
    try:
        while time.monotonic() < started + timeout / 2 and any(r.writes and r.term.remaining() for r in registrations):
            yield Sleep(_DRAIN_POLL)
    finally:
        for registration in registrations:
            registration.term.end("the session was closed")
    for registration in registrations:
        yield from registration.close(max(started + timeout - time.monotonic(), 0.001))


def closed_error() -> KvonceError:
    return KvonceError("the session is closed", "CLIENT_CLOSED", "not_applied")
