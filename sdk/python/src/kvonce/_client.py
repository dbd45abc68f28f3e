"""The blocking client."""

import functools
import ssl
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, ParamSpec, Self, TypeVar, Unpack, overload

import httpx

from ._batch import BatchItem, BatchResult
from ._django_guard import DjangoGuard
from ._encoding import Data, Duration
from ._entry import Entry
from ._events import ConsistentListing
from ._frameworks import warn_of_hard_time_limit
from ._inbox.batch import Batch
from ._inbox.crashes import in_flight
from ._inbox.grant import Grant
from ._inbox.handler import Extractor, Extractors, check_finished, check_function, check_takes_attempt
from ._inbox.lease import Attempt, running
from ._inbox.message import Message, OnceOptions, Policy
from ._inbox.once import acquire, process
from ._result import Codec, Receipt
from ._store import kv
from ._store.background import Threads
from ._store.cluster import Cluster
from ._store.config import Path, parse_endpoints, tls_context
from ._store.credentials import Credentials
from ._store.registrar import Registrars
from ._store.runner import Runner
from ._store.session import Session
from ._store.session_flows import SessionFlows
from ._store.sync_watch import Watch
from ._store.watch import ListingBuilder, WatchOptions, WatchState
from ._txn import Compare, Op, TxnResult, message_txn

P = ParamSpec("P")
T = TypeVar("T")


class Client:
    """A thread-safe client that retries every call across the nodes of a cluster.

    Durations are seconds or a timedelta. Keys and values are bytes, or text that is sent as UTF-8.
    A write is applied at most once, however often it is retried. Without an `idempotency_key`, it is
    numbered under a registration that all of the process's clients share.

    Args:
        endpoints: The nodes' HTTP URLs, as a list or a comma-separated string.
        token: The bearer token, if authentication is enabled.
        token_file: A file with the token. It is read for each request, so you can rotate the token.
        timeout: The default bound on a call, including its retries.
        ca_file: The certificate authorities to trust instead of the system's.
        cert_file: A client certificate.
        key_file: The private key of the client certificate.
        ssl_context: An alternative to the three files.
        transport: Replaces the client's connections and TLS options. The caller must close it.
            Use it for a proxy, because the client ignores proxy environment variables.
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
        transport: httpx.BaseTransport | None = None,
    ) -> None:
        urls = parse_endpoints(endpoints)
        certificate = str(cert_file), id(ssl_context), id(transport)
        self._cluster = Cluster(urls, Credentials(urls, token, token_file, certificate), timeout)
        context = tls_context(urls, ssl_context, ca_file, cert_file, key_file)
        self._runner = Runner(context, transport)
        self._watch_state = functools.partial(WatchState, self._cluster)
        self._open_watch = functools.partial(Watch, context=context, transport=transport)
        self._background = Threads(self._runner, self._watch_state, self._open_watch)
        self._registrars = Registrars()

    def __repr__(self) -> str:
        return f"Client({self._cluster.urls!r})"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the sessions and connections, and reject new calls. Calls in progress can still finish.

        It waits up to the client's timeout for completions that the cluster has not confirmed.
        """
        self._cluster.close()
        try:
            self._runner.run(self._registrars.close(self._cluster.timeout))
        finally:
            self._runner.close(self._cluster.timeout)

    def session(self, *, ttl: Duration | None = None, name: str | None = None) -> Session:
        """Return a session, for ephemeral keys and locks.

        It registers on first use, and again after it has expired or in a forked child.

        Args:
            ttl: How long its ephemeral keys outlive a crash. The default is `client_ttl_ms`.
            name: A label for `kvclient clients`, or "" for none. The default is `program@host:pid`.
        """
        return Session(self._runner, SessionFlows(self._cluster, self._background, self._registrars, ttl, name))

    def get(self, key: Data, *, timeout: Duration | None = None) -> Entry | None:
        """Return the key's entry, or None if it does not exist."""
        return self._runner.run(kv.get(self._cluster, key, timeout))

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
    ) -> Iterator[Entry]:
        """Iterate over the keys in [start, end), in key order or in reverse.

        `start_after` resumes after a key, in place of `start`. An empty `end` has no limit. Each page
        is a separate read with its own timeout.
        """
        return self._iterate(kv.Listing(self._cluster, prefix, start, start_after, end, keys_only, reverse, timeout))

    def list_consistent(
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
        with self._open_watch(self._watch_state(None, options, follow=False)) as watch:
            while listing is None:
                listing = builder.add(next(watch))
        return listing

    def watch(self, key: Data | None = None, **options: Unpack[WatchOptions]) -> Watch:
        """Iterate over the changes of a key, prefix or range. The watch resumes across failures."""
        return self._open_watch(self._watch_state(key, options))

    def put(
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
        return self._runner.run(kv.Write(self._cluster, idempotency_key, timeout).put(key, value, ttl, keep_ttl))

    def refresh(
        self, key: Data, ttl: Duration, *, idempotency_key: str | None = None, timeout: Duration | None = None
    ) -> None:
        """Make a key expire after `ttl` from now, or raise NOT_FOUND if it is missing.

        Nothing else changes, and no watcher gets an event. Ephemeral and lock keys are rejected.
        """
        self._runner.run(kv.Write(self._cluster, idempotency_key, timeout).refresh(key, ttl))

    def delete(self, key: Data, *, idempotency_key: str | None = None, timeout: Duration | None = None) -> None:
        """Delete a key if it exists."""
        self._runner.run(kv.Write(self._cluster, idempotency_key, timeout).delete(key))

    def increment(
        self,
        key: Data,
        by: int = 1,
        *,
        min: int | None = None,
        idempotency_key: str | None = None,
        timeout: Duration | None = None,
    ) -> int:
        """Add to a counter and return the sum. A sum below `min` fails with the code BELOW_MIN."""
        return self._runner.run(kv.Write(self._cluster, idempotency_key, timeout).increment(key, by, min))

    def compare_and_swap(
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
        return self._runner.run(write.compare_and_swap(key, expected, value, ttl, keep_ttl))

    def txn(
        self,
        *,
        compare: Iterable[Compare] = (),
        then: Iterable[Op] = (),
        otherwise: Iterable[Op] = (),
        idempotency_key: str | None = None,
        timeout: Duration | None = None,
    ) -> TxnResult:
        """Atomically run `then` if every comparison holds, and `otherwise` if not."""
        return self._runner.run(kv.Write(self._cluster, idempotency_key, timeout).txn(compare, then, otherwise))

    def process(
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
        return self._runner.run(process(message, message_txn(compare, then, otherwise, record_failed)))

    def process_batch(
        self, consumer: Data, items: Iterable[BatchItem], *, timeout: Duration | None = None
    ) -> Sequence[BatchResult]:
        """Like `process` for each item in order, but in few requests. `timeout` bounds each request.

        Each message succeeds or fails alone, so check every result. If the call is interrupted, any
        of the messages may have been applied.
        """
        return self._runner.run(Batch(Policy(self._cluster, consumer, {"timeout": timeout})).run(items))

    def handle(
        self,
        consumer: Data,
        key: Data,
        fn: Callable[[Attempt], T],
        *,
        body: Data | None = None,
        fingerprint: Data | None = None,
        **options: Unpack[OnceOptions],
    ) -> Receipt[T]:
        """Like `once`, but return a receipt, which also tells whether the result was replayed."""
        policy = Policy(self._cluster, consumer, options)
        check_function(fn, allow_async=False)
        check_takes_attempt(fn)
        return self._handle(Message(policy, key, body, fingerprint), fn, policy.codec(fn))

    @overload
    def once(
        self,
        consumer: Data,
        key: Data,
        fn: Callable[[Attempt], T],
        *,
        body: Data | None = None,
        fingerprint: Data | None = None,
        **options: Unpack[OnceOptions],
    ) -> T: ...

    @overload
    def once(
        self,
        consumer: Data,
        key: Extractor,
        *,
        body: Extractor | None = None,
        fingerprint: Extractor | None = None,
        **options: Unpack[OnceOptions],
    ) -> Callable[[Callable[P, T]], Callable[P, T]]: ...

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
        """Run `fn` for the first delivery of a message, and return its stored result to every delivery.

        By default, an exception or crash makes the message uncertain, so `fn` never runs twice.
        `body` or `fingerprint` detects a different message with the same key.

        Inside a database transaction, whose commit can still fail, use `SqlInbox` instead. If the
        call is inside a Django transaction, a write of `fn` in it fails the attempt.

        Without `fn`, this returns a decorator. `key`, `body` and `fingerprint` are then functions
        of the decorated function's arguments, and `current_attempt()` returns the attempt.
        """
        policy = Policy(self._cluster, consumer, options)
        if fn is None:
            return functools.partial(self._decorate, Extractors(policy, key, body, fingerprint))
        check_function(fn, allow_async=False)
        check_takes_attempt(fn)
        return self._handle(Message(policy, key, body, fingerprint), fn, policy.codec(fn)).result

    def _iterate(self, listing: kv.Listing) -> Iterator[Entry]:
        while not listing.done:
            yield from self._runner.run(listing.next_page())

    def _decorate(self, extractors: Extractors, fn: Callable[P, object]) -> Callable[P, Any]:
        check_function(fn, allow_async=False)

        @functools.wraps(fn)
        def deduplicated(*args: P.args, **kwargs: P.kwargs) -> Any:
            message = extractors.message(args, kwargs)
            return self._handle(message, lambda _: fn(*args, **kwargs), message.policy.codec(fn)).result

        return deduplicated

    def _handle(self, message: Message, fn: Callable[[Attempt], object], codec: Codec) -> Receipt[Any]:
        warn_of_hard_time_limit()
        with in_flight(message):
            return self._acquire_and_run(message, fn, codec)

    def _acquire_and_run(self, message: Message, fn: Callable[[Attempt], object], codec: Codec) -> Receipt[Any]:
        guard = DjangoGuard.for_this_thread()
        grant = self._runner.run(acquire(message))
        if not isinstance(grant, Grant):
            return codec.replay(grant)
        try:
            threading.Thread(target=self._keep_alive, args=[grant], name="kvonce-lease", daemon=True).start()
            grant.attempt.check()
        except BaseException:
            self._runner.run(grant.give_back())
            raise
        try:
            with running(grant.attempt), guard.rejecting_writes():
                result = fn(grant.attempt)
            check_finished(result)
        except BaseException as error:
            if not grant.is_declined_by(error):
                self._runner.run(grant.fail(error))
                raise
            result = error
        return self._runner.run(grant.complete(result, codec))

    def _keep_alive(self, grant: Grant) -> None:
        delay: float | None = grant.lease.until_renewal()
        while delay is not None and not grant.lease.wait(delay):
            delay = self._runner.run(grant.renew())
