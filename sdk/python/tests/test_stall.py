"""A begin that the cluster applies only after `once` has failed."""

import asyncio
import threading

import kvonce
import pytest
from kvonce._inbox import once as _once
from kvonce._store import async_runner as _async_runner
from kvonce._store import runner as _runner
from support import RESET, Nodes, granted, ok

DEADLINE = 120
NAME = "kvonce-background"


@pytest.fixture(autouse=True)
def short_pause(monkeypatch, single_attempt):
    for name in ("_DISOWN_TIMEOUT", "_ORPHAN_TIMEOUT"):
        monkeypatch.setattr(_once, name, DEADLINE)
    monkeypatch.setattr(_once, "_ORPHAN_PAUSE", 0.001, raising=False)


class Stalled:
    """A client of either kind, whose nodes give no response until they resume."""

    def __init__(self, use_async, **scripts):
        self.resumed = False
        self.nodes = Nodes(begin=[lambda _: granted() if self.resumed else RESET], **scripts)
        self.use_async = use_async
        self.client = self.nodes.client(kvonce.AsyncClient if use_async else kvonce.Client)
        self._older = set(threading.enumerate())

    async def fail_once(self):
        with pytest.raises(kvonce.OutcomeUnknownError, match="the function did not run"):
            await self.client.once("c", "k", pytest.fail)  # the blocking client raises before the await

    def background(self):
        if self.use_async:
            return [task for task in asyncio.all_tasks() if task.get_name() == NAME]
        return [thread for thread in set(threading.enumerate()) - self._older if thread.name == NAME]

    async def finish(self):
        async with asyncio.timeout(DEADLINE):
            while self.background():  # noqa: ASYNC110 - a thread has no event to await
                await asyncio.sleep(0.001)


@pytest.fixture(params=[False, True], ids=["sync", "async"])
def use_async(request):
    return request.param


def test_the_grant_is_given_back_after_the_stall(use_async):
    async def main():
        await stalled.fail_once()
        stalled.resumed = True
        await stalled.finish()

    stalled = Stalled(use_async, abandon=[RESET, ok(status="abandoned")])
    asyncio.run(main())
    assert len({body["owner"] for body in stalled.nodes.bodies("begin")}) == 1
    assert stalled.nodes.calls()[-5:] == ["begin", "abandon", "abandon", "begin", "abandon"]
    assert stalled.nodes.bodies("abandon") == [{"fence": 7, "not_sent": True}] * 3


def test_background_work_is_limited_and_ends_with_the_client(use_async, monkeypatch):
    async def main():
        for _ in range(3):
            await stalled.fail_once()
        assert len(stalled.background()) == 2
        if use_async:
            await stalled.client.aclose()
            assert not stalled.background()
        else:
            assert all(thread.daemon for thread in stalled.background())
            stalled.client.close()
            await stalled.finish()

    monkeypatch.setattr(_once, "_MIN_ORPHAN_PERIOD", 10 * DEADLINE, raising=False)
    for module in (_runner, _async_runner):
        monkeypatch.setattr(module, "MAX_SPAWNED", 2, raising=False)
    stalled = Stalled(use_async)
    asyncio.run(main())


def test_background_work_ends_with_the_lease(use_async, monkeypatch):
    async def main():
        await stalled.fail_once()
        await stalled.finish()

    monkeypatch.setattr(_once, "_MIN_ORPHAN_PERIOD", 0.01, raising=False)
    stalled = Stalled(use_async)
    asyncio.run(main())
