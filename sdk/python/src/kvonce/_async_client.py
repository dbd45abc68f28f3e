"""The asyncio client."""

import asyncio
import functools
import inspect
import logging
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Sequence
from typing import Any, ParamSpec, Self, TypeVar, Unpack, overload

import httpx

from ._batch import BatchItem, BatchResult
from ._django_guard import DjangoGuard
from ._encoding import Data, Duration
from ._entry import Entry
from ._errors import Declined
from ._events import ConsistentListing
from ._inbox.batch import Batch
from ._inbox.crashes import in_flight
from ._inbox.grant import Grant
from ._inbox.handler import Extractor, Extractors, check_finished, check_function, check_takes_attempt
from ._inbox.lease import Attempt, running
from ._inbox.message import Message, OnceOptions, Policy
from ._inbox.once import acquire, process
from ._result import Codec, Receipt
from ._store import kv
from ._store.async_runner import AsyncRunner
from ._store.async_session import AsyncSession
from ._store.async_watch import AsyncWatch
from ._store.background import Tasks
from ._store.cluster import Cluster
from ._store.config import Path, parse_endpoints, tls_context
from ._store.credentials import Credentials
from ._store.registrar import Registrars
from ._store.session_flows import SessionFlows
from ._store.watch import ListingBuilder, WatchOptions, WatchState
from ._txn import Compare, Op, TxnResult, message_txn

P = ParamSpec("P")
T = TypeVar("T")

_log = logging.getLogger("kvonce")


class AsyncClient:
    """The asyncio counterpart of `Client`, with the same arguments and methods.

    If a write is cancelled, `idempotency_key_of` returns the key with which to resolve its outcome.
    """

    def __init__(
        self,
        endpoints: str | Iterable[str],
        *,
        token: str | None = None,
        token_file: Path | None = None,
        timeout: Duration = 10,
        ca_file: Path | None = None,
        cert_file: Path | None = None,
        key_file: Path | None = None,
        ssl_context: ssl.SSLContext | None = None,
        transport: httpx.AsyncBaseTransport | None = None,
    ) -> None:
        urls = parse_endpoints(endpoints)
        certificate = str(cert_file), id(ssl_context), id(transport)
        self._cluster = Cluster(urls, Credentials(urls, token, token_file, certificate), timeout)
        context = tls_context(urls, ssl_context, ca_file, cert_file, key_file)
        self._runner = AsyncRunner(context, transport)
        self._watch_state = functools.partial(WatchState, self._cluster)
        self._open_watch = functools.partial(AsyncWatch, context=context, transport=transport)
        self._background = Tasks(self._runner, self._watch_state, self._open_watch)
        self._registrars = Registrars()

    def __repr__(self) -> str:
        return f"AsyncClient({self._cluster.urls!r})"

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.aclose()

    async def aclose(self) -> None:
        """Close the sessions and connections, and reject new calls. Calls in progress can still finish.

        It waits up to the client's timeout for shielded functions, and then for unconfirmed completions.
        """
        try:
            await self._runner.wait_for_detached(self._cluster.timeout)  # they may still use the client
        finally:
            self._cluster.close()
        try:
            await self._runner.run(self._registrars.close(self._cluster.timeout))
        finally:
            await self._background.stop()
            await self._runner.close(self._cluster.timeout)

    def session(self, *, ttl: Duration | None = None, name: str | None = None) -> AsyncSession:
        """Like `Client.session`. It sends nothing yet, so it needs no `await`."""
        return AsyncSession(self._runner, SessionFlows(self._cluster, self._background, self._registrars, ttl, name))

    async def get(self, key: Data, *, timeout: Duration | None = None) -> Entry | None:
        """Return the key's entry, or None if it does not exist."""
        return await self._runner.run(kv.get(self._cluster, key, timeout))

    def list(
        self,
        prefix: Data = "",
        *,
        start: Data = "",
        start_after: Data | None = None,
        end: Data = "",
        keys_only: bool = False,
        reverse: bool = False,
        timeout: Duration | None = None,
    ) -> AsyncIterator[Entry]:
        """Iterate over the keys in [start, end), in key order or in reverse.

        `start_after` resumes after a key, in place of `start`. An empty `end` has no limit. Each page
        is a separate read with its own timeout.
        """
        return self._iterate(kv.Listing(self._cluster, prefix, start, start_after, end, keys_only, reverse, timeout))

    async def list_consistent(
        self,
        prefix: Data | None = None,
        *,
        start: Data | None = None,
        end: Data | None = None,
        timeout: Duration | None = None,
    ) -> ConsistentListing:
        """Read a prefix or range at one revision. `timeout` does not interrupt a running transfer."""
        options = WatchOptions(prefix=prefix, start=start, end=end, listing=True, timeout=timeout)
        builder, listing = ListingBuilder(), None
        async with self._open_watch(self._watch_state(None, options, follow=False)) as watch:
            while listing is None:
                listing = builder.add(await anext(watch))
        return listing

    def watch(self, key: Data | None = None, **options: Unpack[WatchOptions]) -> AsyncWatch:
        """Iterate over the changes of a key, prefix or range. The watch resumes across failures."""
        return self._open_watch(self._watch_state(key, options))

    async def put(
        self,
        key: Data,
        value: Data,
        *,
        ttl: Duration | None = None,
        keep_ttl: bool = False,
        idempotency_key: str | None = None,
        timeout: Duration | None = None,
    ) -> int:
        """Set a key, and return the revision of the write. Without `ttl`, the key never expires.

        `keep_ttl` leaves its expiry and owner as they are, and raises NOT_FOUND for a missing key.
        """
        return await self._runner.run(kv.Write(self._cluster, idempotency_key, timeout).put(key, value, ttl, keep_ttl))

    async def refresh(
        self, key: Data, ttl: Duration, *, idempotency_key: str | None = None, timeout: Duration | None = None
    ) -> None:
        """Like `Client.refresh`."""
        await self._runner.run(kv.Write(self._cluster, idempotency_key, timeout).refresh(key, ttl))

    async def delete(self, key: Data, *, idempotency_key: str | None = None, timeout: Duration | None = None) -> None:
        """Delete a key if it exists."""
        await self._runner.run(kv.Write(self._cluster, idempotency_key, timeout).delete(key))

    async def increment(
        self,
        key: Data,
        by: int = 1,
        *,
        min: int | None = None,
        idempotency_key: str | None = None,
        timeout: Duration | None = None,
    ) -> int:
        """Add to a counter and return the sum. A sum below `min` fails with the code BELOW_MIN."""
        return await self._runner.run(kv.Write(self._cluster, idempotency_key, timeout).increment(key, by, min))

    async def compare_and_swap(
        self,
        key: Data,
        expected: Data | None,
        value: Data,
        *,
        ttl: Duration | None = None,
        keep_ttl: bool = False,
        idempotency_key: str | None = None,
        timeout: Duration | None = None,
    ) -> bool:
        """Set a key if it has the expected value, or is absent for None. Report whether it did."""
        write = kv.Write(self._cluster, idempotency_key, timeout)
        return await self._runner.run(write.compare_and_swap(key, expected, value, ttl, keep_ttl))

    async def txn(
        self,
        *,
        compare: Iterable[Compare] = (),
        then: Iterable[Op] = (),
        otherwise: Iterable[Op] = (),
        idempotency_key: str | None = None,
        timeout: Duration | None = None,
    ) -> TxnResult:
        """Atomically run `then` if every comparison holds, and `otherwise` if not."""
        return await self._runner.run(kv.Write(self._cluster, idempotency_key, timeout).txn(compare, then, otherwise))

    async def process(
        self,
        consumer: Data,
        key: Data,
        *,
        compare: Iterable[Compare] = (),
        then: Iterable[Op] = (),
        otherwise: Iterable[Op] = (),
        record_failed: bool = False,
        body: Data | None = None,
        fingerprint: Data | None = None,
        timeout: Duration | None = None,
    ) -> Receipt[None]:
        """Atomically record a message and apply its transaction, unless it is a duplicate.

        A rejected transaction records nothing. That includes a failed comparison, unless
        `record_failed` is set.
        """
        message = Message(Policy(self._cluster, consumer, {"timeout": timeout}), key, body, fingerprint)
        return await self._runner.run(process(message, message_txn(compare, then, otherwise, record_failed)))

    async def process_batch(
        self, consumer: Data, items: Iterable[BatchItem], *, timeout: Duration | None = None
    ) -> Sequence[BatchResult]:
        """Like `process` for each item in order, but in few requests. `timeout` bounds each request.

        Each message succeeds or fails alone, so check every result. If the call is cancelled, any
        of the messages may have been applied.
        """
        return await self._runner.run(Batch(Policy(self._cluster, consumer, {"timeout": timeout})).run(items))

    async def handle(
        self,
        consumer: Data,
        key: Data,
        fn: Callable[[Attempt], Awaitable[T]],
        *,
        body: Data | None = None,
        fingerprint: Data | None = None,
        **options: Unpack[OnceOptions],
    ) -> Receipt[T]:
        """Like `once`, but return a receipt, which also tells whether the result was replayed."""
        policy = Policy(self._cluster, consumer, options)
        check_function(fn, allow_async=True)
        check_takes_attempt(fn)
        return await self._handle(Message(policy, key, body, fingerprint), fn, policy.codec(fn))

    @overload
    def once(
        self,
        consumer: Data,
        key: Data,
        fn: Callable[[Attempt], Awaitable[T]],
        *,
        body: Data | None = None,
        fingerprint: Data | None = None,
        **options: Unpack[OnceOptions],
    ) -> Coroutine[Any, Any, T]: ...

    @overload
    def once(
        self,
        consumer: Data,
        key: Extractor,
        *,
        body: Extractor | None = None,
        fingerprint: Extractor | None = None,
        **options: Unpack[OnceOptions],
    ) -> Callable[[Callable[P, Awaitable[T]]], Callable[P, Coroutine[Any, Any, T]]]: ...

    def once(
        self,
        consumer: Data,
        key: Data | Extractor,
        fn: Callable[[Attempt], object] | None = None,
        *,
        body: Data | Extractor | None = None,
        fingerprint: Data | Extractor | None = None,
        **options: Unpack[OnceOptions],
    ) -> Any:
        """Like `Client.once`, for a coroutine function.

        If the lease is lost, `fn` is cancelled and the call raises LeaseLostError. If the caller is
        cancelled after `fn` has returned, the result is recorded first. With `shield`, a cancelled
        caller leaves `fn` running, and its result is still recorded.
        """
        policy = Policy(self._cluster, consumer, options)
        if fn is None:
            return functools.partial(self._decorate, Extractors(policy, key, body, fingerprint))
        check_function(fn, allow_async=True)
        check_takes_attempt(fn)
        return self._once(Message(policy, key, body, fingerprint), fn, policy.codec(fn))

    async def _iterate(self, listing: kv.Listing) -> AsyncIterator[Entry]:
        while not listing.done:
            for entry in await self._runner.run(listing.next_page()):
                yield entry

    def _decorate(self, extractors: Extractors, fn: Callable[P, object]) -> Callable[P, Any]:
        check_function(fn, allow_async=True)

        @functools.wraps(fn)
        async def deduplicated(*args: P.args, **kwargs: P.kwargs) -> Any:
            message = extractors.message(args, kwargs)
            return await self._once(message, lambda _: fn(*args, **kwargs), message.policy.codec(fn))

        return deduplicated

    async def _once(self, message: Message, fn: Callable[[Attempt], object], codec: Codec) -> Any:
        return (await self._handle(message, fn, codec)).result

    async def _handle(self, message: Message, fn: Callable[[Attempt], object], codec: Codec) -> Receipt[Any]:
        with in_flight(message):
            return await self._acquire_and_run(message, fn, codec)

    async def _acquire_and_run(self, message: Message, fn: Callable[[Attempt], object], codec: Codec) -> Receipt[Any]:
        guard = await DjangoGuard.for_this_task()
        grant = await self._runner.run(acquire(message))
        if not isinstance(grant, Grant):
            return codec.replay(grant)
        if not message.policy.shield:
            try:
                return await self._execute(grant, fn, codec, guard)
            except asyncio.CancelledError:
                _warn_of_cancellation(message)
                raise
        task = self._runner.detach(self._execute(grant, fn, codec, guard))
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError:
            task.add_done_callback(functools.partial(_log_failure, message))
            raise
        return task.result()

    async def _execute(
        self, grant: Grant, fn: Callable[[Attempt], object], codec: Codec, guard: DjangoGuard
    ) -> Receipt[Any]:
        if grant.lease.remaining() == 0:  # other tasks may have blocked the loop before this one started
            await self._runner.run(grant.give_back())
            raise grant.lease.error()
        try:
            with guard.rejecting_writes():
                result = await self._run_under_lease(grant, fn)
            check_finished(result)
        except GeneratorExit:  # the coroutine is being destroyed, and cannot await anything
            raise
        except BaseException as error:
            if not grant.is_declined_by(error):
                await self._runner.run(grant.fail(error))
                raise
            result = error
        return await self._runner.run(grant.complete(result, codec))

    async def _run_under_lease(self, grant: Grant, fn: Callable[[Attempt], object]) -> object:
        expiry = asyncio.timeout(grant.lease.remaining())
        try:
            async with expiry:
                renewal = asyncio.create_task(self._keep_alive(grant, expiry))
                try:
                    with running(grant.attempt):
                        result = fn(grant.attempt)
                        return await result if inspect.isawaitable(result) else result
                finally:
                    renewal.cancel()
        except TimeoutError as error:
            if expiry.expired() and isinstance(error.__cause__, asyncio.CancelledError):
                raise grant.lease.error() from error
            raise

    async def _keep_alive(self, grant: Grant, expiry: asyncio.Timeout) -> None:
        delay: float | None = grant.lease.until_renewal()
        while delay is not None:
            await asyncio.sleep(delay)
            delay = await self._runner.run(grant.renew(), shield=False)
            if expiry.expired() or grant.ended:  # `expiry` can no longer be rescheduled
                return
            expiry.reschedule(asyncio.get_running_loop().time() + grant.lease.remaining())


def _warn_of_cancellation(message: Message) -> None:
    """Servers cancel a handler silently when its sender disconnects, so nothing else reports it."""
    if not message.policy.rerunnable and not message.policy.window_ms:
        text = "message %r was cancelled and may be uncertain; pass shield=True to let its function finish"
        _log.warning(text, message.label)


def _log_failure(message: Message, task: asyncio.Task[Any]) -> None:
    """Report the exception of a shielded function, which no caller is left to receive."""
    if not task.cancelled() and (error := task.exception()) and not isinstance(error, Declined):
        _log.error("message %r failed after its caller was cancelled", message.label, exc_info=error)
