"""Runs an ASGI application under a grant, and decides when it must stop.

Unlike `once`, it does not cancel at the end of the lease. An application that stops between two
side effects leaves its request uncertain, and the cluster accepts its response until another
attempt takes over.
"""

import asyncio
import logging

from .._inbox.grant import Grant
from .._inbox.lease import running
from .._store.async_runner import AsyncRunner
from .._stored_response import Response
from .run import Run

_log = logging.getLogger("kvonce")

_MAX_RENEWAL_PAUSE = 1.0


class Supervisor:
    def __init__(self, run: Run, runner: AsyncRunner, grant: Grant, grace: float) -> None:
        self._run, self._runner, self._grant, self._grace = run, runner, grant, grace

    async def execute(self) -> Response:
        """Return the application's response, if it is to be stored."""
        watchers = [asyncio.create_task(watch()) for watch in (self._watch_lease, self._watch_caller, self._watch_time)]
        try:
            with running(self._grant.attempt):
                return await self._run.execute(self._runner)
        finally:
            for watcher in watchers:
                watcher.cancel()

    async def _watch_time(self) -> None:
        await asyncio.sleep(self._grace)
        _log.warning("the handler of %r is still running after %g s", self._run.label, self._grace)

    async def _watch_caller(self) -> None:
        """End a stream that nobody receives, which might otherwise block retries forever."""
        await self._run.wait_for_disconnect()
        await self._run.started.wait()
        await asyncio.sleep(self._grace)
        self._interrupt("the caller has disconnected")

    async def _watch_lease(self) -> None:
        delay: float | None = self._grant.lease.until_renewal()
        while delay is not None:
            await asyncio.sleep(delay)
            delay = await self._runner.run(self._grant.renew(), shield=False)
        await asyncio.sleep(self._grant.lease.remaining())
        _log.warning("lost the lease on %r while its handler was running", self._run.label)
        await self._renew_until_fenced()
        self._interrupt("another attempt has taken over")

    async def _renew_until_fenced(self) -> None:
        """While the cluster still grants the lease, no retry can overlap the handler."""
        while not self._grant.fenced:
            await self._runner.run(self._grant.reclaim(), shield=False)
            if not self._grant.fenced:
                await asyncio.sleep(min(self._grant.lease.duration / 3, _MAX_RENEWAL_PAUSE))

    def _interrupt(self, reason: str) -> None:
        if self._run.interrupt():
            _log.warning("cancelling the handler of %r: %s", self._run.label, reason)
