"""The flows of a session and of its locks, for both clients."""

import os
from collections.abc import Callable, Iterable
from dataclasses import replace

import httpx

from .._encoding import Data, Duration, escape, to_bytes, to_key, to_milliseconds, to_seconds
from .._errors import KvonceError, invalid
from .._lifetime import Lifetime
from .._txn import Compare, Op, TxnResult, check_txn, encode_txn, is_ephemeral, parse_txn
from .background import Background
from .cluster import Cluster
from .default_name import default_name
from .flow import Flow
from .lock_queue import Place, acquire, lock_lost
from .registrar import Registrar, Registrars, close_all, closed_error
from .registration import Registration, write_of

_MAX_NAME_BYTES = 256 - len(" (locks)")


class SessionFlows:
    def __init__(
        self, cluster: Cluster, background: Background, everyone: Registrars, ttl: Duration | None, name: str | None
    ) -> None:
        cluster.check_open()
        self._cluster, self._background, self._everyone = cluster, background, everyone
        self._name = None if name is None else to_bytes("name", name)
        if self._name and len(self._name) > _MAX_NAME_BYTES:
            raise invalid(f"name has {len(self._name)} bytes; the limit is {_MAX_NAME_BYTES}")
        self._ttl_ms = None if ttl is None else to_milliseconds("ttl", ttl)
        # The process ID is part of the key, so that a forked child registers for itself.
        self._registrars: dict[tuple[int, int | None, bool], Registrar] = {}
        self._closed = False

    def close(self) -> Flow[None]:
        self._closed = True
        return close_all(list(self._registrars.values()), self._cluster.timeout)

    def txn(
        self,
        compare: Iterable[Compare],
        then: Iterable[Op],
        otherwise: Iterable[Op],
        timeout: Duration | None,
        lock: Place | None = None,
    ) -> Flow[TxnResult]:
        compare, then, otherwise = check_txn(compare, then, otherwise)
        registrar, limit = self._registrar(self._ttl_ms, locks=False), self._cluster.timeout_or_default(timeout)
        fence = [Op.check_lock(lock.key)] if lock else []

        def parse(registration: Registration, response: httpx.Response) -> TxnResult:
            result, lifetime = parse_txn(response), None
            if any(map(is_ephemeral, then if result else otherwise)):
                registration.holders.add("ephemeral keys")
                lifetime = Lifetime(registration.term)
            return replace(result, results=result.results[len(fence) :], lifetime=lifetime)

        if lock:
            lock.term.check()
        try:
            return (yield from registrar.write(encode_txn(compare, fence + then, fence + otherwise), parse, limit))
        except KvonceError as error:
            # The caller's own check may be about another lock.
            if lock and error.code == "LOCK_LOST" and not any("check_lock" in op._json for op in then + otherwise):
                lock.note_deleted()
            raise

    def put_ephemeral(self, key: Data, value: Data, timeout: Duration | None) -> Flow[Lifetime]:
        result = yield from self.txn([], [Op.put(key, value, ephemeral=True)], [], timeout)
        assert result.lifetime
        return result.lifetime

    def resolve(self, error: BaseException, timeout: Duration | None) -> Flow[TxnResult]:
        write = write_of(error)
        if write is None or write.registration.owner.lost is not _ephemeral_lost:
            # The error may have replaced one that did, so the caller must not repeat the write.
            failure = invalid("the error did not interrupt a session's write")
            if not (isinstance(error, KvonceError) and error.outcome == "not_applied"):
                failure.outcome = "unknown"
            raise failure
        return write.resolve(self._cluster.timeout_or_default(timeout), protected=False)

    def lock(
        self, name: str, ttl: Duration, value: Data, wait: Duration | None, timeout: Duration | None
    ) -> Flow[Place]:
        if not isinstance(name, str):
            raise invalid(f"name must be a str, not {type(name).__name__}")
        to_key("name", name)
        if not 1 <= (seconds := to_seconds("ttl", ttl)) <= 60:
            raise invalid(f"the ttl of a lock must be from 1 to 60 seconds, not {seconds}")
        limit = None if wait is None else to_seconds("wait", wait, allow_zero=True)
        registrar = self._registrar(to_milliseconds("ttl", ttl), locks=True)
        return acquire(registrar, name, to_bytes("value", value), limit, self._cluster.timeout_or_default(timeout))

    def unlock(self, lock: Place, timeout: Duration | None) -> Flow[None]:
        return lock.unlock(self._cluster.timeout_or_default(timeout))

    def _label(self, *, locks: bool) -> bytes:
        if self._name is None:  # A space would shift the columns of `kvclient clients`.
            return default_name() + (b"(locks)" if locks else b"")
        if not locks:
            return self._name
        return self._name + b" (locks)" if self._name else b"locks"

    def _registrar(self, ttl_ms: int | None, *, locks: bool) -> Registrar:
        key = os.getpid(), ttl_ms, locks
        if not (registrar := self._registrars.get(key)):
            lost: Callable[[str], KvonceError] = lock_lost if locks else _ephemeral_lost
            query = _query(self._label(locks=locks), ttl_ms)
            registrar = self._registrars.setdefault(key, Registrar(self._cluster, self._background, lost, query))
            self._everyone.add(registrar)
        self._cluster.check_open()
        if self._closed:
            raise closed_error()
        return registrar


def _query(name: bytes, ttl_ms: int | None) -> str:
    return f"name={escape(name)}" + (f"&ttl={ttl_ms}ms" if ttl_ms else "")


def _ephemeral_lost(reason: str) -> KvonceError:
    return KvonceError(f"the session's ephemeral keys are lost: {reason}", "EPHEMERAL_LOST", "not_applied")
