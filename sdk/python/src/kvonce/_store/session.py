"""Sessions and locks with blocking I/O."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Self

from .._encoding import Data, Duration
from .._errors import LockLostError
from .._lifetime import Lifetime
from .._txn import Compare, Op, TxnResult, check_refreshed, expecting
from .lock_queue import Place
from .runner import Runner
from .session_flows import SessionFlows


class _Writer:
    """The writes of `Client`, under a session's registration. A lock fences them."""

    def __init__(self, runner: Runner, flows: SessionFlows, fence: Place | None = None) -> None:
        self._runner, self._flows, self._fence = runner, flows, fence

    def put(
        self,
        key: Data,
        value: Data,
        *,
        ttl: Duration | None = None,
        keep_ttl: bool = False,
        timeout: Duration | None = None,
    ) -> int:
        """Set a key, and return the revision of the write."""
        return self.txn(then=[Op.put(key, value, ttl=ttl, keep_ttl=keep_ttl)], timeout=timeout).revision

    def refresh(self, key: Data, ttl: Duration, *, timeout: Duration | None = None) -> None:
        """Make a key expire after `ttl` from now, or raise NOT_FOUND if it is missing."""
        check_refreshed(self.txn(then=[Op.refresh(key, ttl)], timeout=timeout))

    def delete(self, key: Data, *, timeout: Duration | None = None) -> None:
        """Delete a key if it exists."""
        self.txn(then=[Op.delete(key)], timeout=timeout)

    def increment(self, key: Data, by: int = 1, *, min: int | None = None, timeout: Duration | None = None) -> int:
        """Add to a counter and return the sum. A sum below `min` fails with the code BELOW_MIN."""
        return self.txn(then=[Op.increment(key, by, min=min)], timeout=timeout).results[0].number

    def compare_and_swap(
        self,
        key: Data,
        expected: Data | None,
        value: Data,
        *,
        ttl: Duration | None = None,
        keep_ttl: bool = False,
        timeout: Duration | None = None,
    ) -> bool:
        """Set a key if it has the expected value, or is absent for None. Report whether it did."""
        compare, then = [expecting(key, expected)], [Op.put(key, value, ttl=ttl, keep_ttl=keep_ttl)]
        return self.txn(compare=compare, then=then, timeout=timeout).succeeded

    def txn(
        self,
        *,
        compare: Iterable[Compare] = (),
        then: Iterable[Op] = (),
        otherwise: Iterable[Op] = (),
        timeout: Duration | None = None,
    ) -> TxnResult:
        """Atomically run `then` if every comparison holds, and `otherwise` if not."""
        return self._runner.run(self._flows.txn(compare, then, otherwise, timeout, self._fence))


class Lock(_Writer, Lifetime):
    """A lock that was acquired. Its writes raise LockLostError unless it is still held.

    Attributes:
        token: The fencing token, which is greater than that of every earlier holder.
        key: Identifies this holder in `Op.check_lock`.
    """

    def __init__(self, runner: Runner, flows: SessionFlows, place: Place) -> None:
        _Writer.__init__(self, runner, flows, place)
        Lifetime.__init__(self, place.term)
        self.token, self.key, self._place = place.token, place.key, place

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, *exception: object) -> None:
        with suppress(*([LockLostError] if kind else [])):  # the block's own exception comes first
            self.unlock()

    def unlock(self, *, timeout: Duration | None = None) -> None:
        """Raise LockLostError if the lock was lost. The release continues after the timeout."""
        self._runner.run(self._flows.unlock(self._place, timeout))


class Session(_Writer):
    """A thread-safe registration that can hold ephemeral keys and locks. Get one from `Client.session`."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def close(self) -> None:
        """Delete the ephemeral keys and release the locks. If that fails, they expire."""
        self._runner.run(self._flows.close())

    def put_ephemeral(self, key: Data, value: Data, *, timeout: Duration | None = None) -> Lifetime:
        """Set a key that the cluster deletes when the session closes or expires."""
        return self._runner.run(self._flows.put_ephemeral(key, value, timeout))

    def resolve(self, error: BaseException, *, timeout: Duration | None = None) -> TxnResult:
        """Make the outcome final for the write that raised `error`, or that it interrupted.

        It returns the write's result as a transaction, or raises the write's final error. The
        code CANCELLED means that the write will never be applied.
        """
        return self._runner.run(self._flows.resolve(error, timeout))

    def lock(
        self,
        name: str,
        *,
        ttl: Duration = 10,
        value: Data = "",
        wait: Duration | None = None,
        timeout: Duration | None = None,
    ) -> Lock:
        """Acquire a lock, in order of arrival. It is not reentrant.

        Each held lock needs a watch connection and two threads. In one benchmark run on two cores,
        300 locks survived a leader kill, but a process with about 770 lost all of them.

        Args:
            ttl: How long a crashed holder blocks the lock, at most 60 s.
            value: Stored with the lock, such as the holder's address.
            wait: How long to wait before raising LockHeldError. By default there is no limit.
            timeout: Bounds only the request that joins the queue.
        """
        return Lock(self._runner, self._flows, self._runner.run(self._flows.lock(name, ttl, value, wait, timeout)))
