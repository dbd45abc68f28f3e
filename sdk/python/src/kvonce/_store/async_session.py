"""Sessions and locks with asyncio."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Self

from .._encoding import Data, Duration
from .._errors import LockLostError
from .._lifetime import Lifetime
from .._txn import Compare, Op, TxnResult, check_refreshed, expecting
from .async_runner import AsyncRunner
from .lock_queue import Place
from .session_flows import SessionFlows


class _Writer:
    def __init__(self, runner: AsyncRunner, flows: SessionFlows, fence: Place | None = None) -> None:
        self._runner, self._flows, self._fence = runner, flows, fence

    async def put(
        self,
        key: Data,
        value: Data,
        *,
        ttl: Duration | None = None,
        keep_ttl: bool = False,
        timeout: Duration | None = None,
    ) -> int:
        return (await self.txn(then=[Op.put(key, value, ttl=ttl, keep_ttl=keep_ttl)], timeout=timeout)).revision

    async def refresh(self, key: Data, ttl: Duration, *, timeout: Duration | None = None) -> None:
        check_refreshed(await self.txn(then=[Op.refresh(key, ttl)], timeout=timeout))

    async def delete(self, key: Data, *, timeout: Duration | None = None) -> None:
        await self.txn(then=[Op.delete(key)], timeout=timeout)

    async def increment(
        self, key: Data, by: int = 1, *, min: int | None = None, timeout: Duration | None = None
    ) -> int:
        return (await self.txn(then=[Op.increment(key, by, min=min)], timeout=timeout)).results[0].number

    async def compare_and_swap(
        self,
        key: Data,
        expected: Data | None,
        value: Data,
        *,
        ttl: Duration | None = None,
        keep_ttl: bool = False,
        timeout: Duration | None = None,
    ) -> bool:
        compare, then = [expecting(key, expected)], [Op.put(key, value, ttl=ttl, keep_ttl=keep_ttl)]
        return (await self.txn(compare=compare, then=then, timeout=timeout)).succeeded

    async def txn(
        self,
        *,
        compare: Iterable[Compare] = (),
        then: Iterable[Op] = (),
        otherwise: Iterable[Op] = (),
        timeout: Duration | None = None,
    ) -> TxnResult:
        return await self._runner.run(self._flows.txn(compare, then, otherwise, timeout, self._fence))


class AsyncLock(_Writer, Lifetime):
    """The asyncio counterpart of `Lock`. Its loss cancels no task: use `check` or `wait_lost`."""

    def __init__(self, runner: AsyncRunner, flows: SessionFlows, place: Place) -> None:
        _Writer.__init__(self, runner, flows, place)
        Lifetime.__init__(self, place.term)
        self.token, self.key, self._place = place.token, place.key, place

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: object, *exception: object) -> None:
        with suppress(*([LockLostError] if kind else [])):  # the block's own exception comes first
            await self.unlock()

    async def unlock(self, *, timeout: Duration | None = None) -> None:
        await self._runner.run(self._flows.unlock(self._place, timeout))


class AsyncSession(_Writer):
    """The asyncio counterpart of `Session`. Pass a CancelledError to `resolve` to get its outcome."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.aclose()

    async def aclose(self) -> None:
        await self._runner.run(self._flows.close())

    async def put_ephemeral(self, key: Data, value: Data, *, timeout: Duration | None = None) -> Lifetime:
        return await self._runner.run(self._flows.put_ephemeral(key, value, timeout))

    async def resolve(self, error: BaseException, *, timeout: Duration | None = None) -> TxnResult:
        return await self._runner.run(self._flows.resolve(error, timeout))

    async def lock(
        self,
        name: str,
        *,
        ttl: Duration = 10,
        value: Data = "",
        wait: Duration | None = None,
        timeout: Duration | None = None,
    ) -> AsyncLock:
        place = await self._runner.run(self._flows.lock(name, ttl, value, wait, timeout))
        return AsyncLock(self._runner, self._flows, place)
