"""The consumer whose handler runs under a grant of the cluster's inbox."""

import hashlib
from collections.abc import Callable
from functools import partial
from typing import Any, Unpack

import httpx

from .._async_client import AsyncClient
from .._client import Client
from .._consumer_message import BrokerMessage, Decision
from .._encoding import Data, Duration, Json, dump_json, escape, to_key
from .._errors import (
    AuthError,
    Declined,
    HandlerError,
    InvalidArgumentError,
    KvonceError,
    NotSent,
    invalid,
    is_retry_later,
)
from .._frameworks import release_django_connections
from .._inbox.grant import is_txn_blocked
from .._inbox.lease import Attempt
from .._inbox.message import Message, OnceOptions, Policy
from .._sql.session import complete
from .._store.cluster import Request
from .base import Consumer, ConsumerOptions, KeyFunction
from .job import Job


class ClusterConsumer(Consumer):
    """Runs `handler(attempt, message)` for each message, as `Client.once` does.

    Pass either `rerunnable=True` or an `idempotency_window`, which is 0 if the downstream system does
    not deduplicate requests. Those options, `lease` and `max_crashes` are as in `OnceOptions`.

    Args:
        client: The caller closes it. With an AsyncClient, use the methods whose names end in _async.
        consumer: The name that all processes which handle the same messages share.
        key: Returns the message's business key. Any exception except `RetryLater` dead-letters the message.
    """

    def __init__(
        self,
        client: Client | AsyncClient,
        consumer: Data,
        *,
        key: KeyFunction,
        handler: Callable[[Attempt, BrokerMessage], object],
        rerunnable: bool = False,
        idempotency_window: Duration | None = None,
        lease: Duration | None = None,
        max_crashes: int | None = None,
        **options: Unpack[ConsumerOptions],
    ) -> None:
        if not isinstance(client, Client | AsyncClient):
            raise invalid(f"client must be a Client or an AsyncClient, not {type(client).__name__}")
        if not rerunnable and idempotency_window is None:
            raise invalid(
                "pass rerunnable=True if the handler is safe to run again, or else an idempotency_window; "
                "with a window of 0, every failure makes its message uncertain"
            )
        self._client: Any = client
        self._once = OnceOptions(
            rerunnable=rerunnable, idempotency_window=idempotency_window, lease=lease, max_crashes=max_crashes, wait=0
        )
        self._policy = Policy(client._cluster, consumer, self._once)
        super().__init__(self._policy.consumer, key, handler, options, isinstance(client, AsyncClient))
        self._once["max_attempts"] = self._max_attempts
        self._blocked: KvonceError | None = None

    def _check_concurrency(self, concurrency: int) -> None:
        if self._policy.max_crashes and concurrency > 1:
            raise invalid("max_crashes requires a concurrency of 1, or a crash would count against other messages")

    def _new_job(self, message: BrokerMessage) -> Job:
        job = super()._new_job(message)
        to_key("key", job.key)  # A URL cannot contain every key.
        return job

    def _check(self) -> None:
        complete(self._request("consumer"))

    async def _apply(self, job: Job) -> Decision:
        if self._blocked:
            raise self._blocked.with_traceback(None)
        content = {"body": job.message.body, "fingerprint": job.fingerprint}
        try:
            await self._resolve(
                self._client.handle(
                    self._policy.consumer, job.key, partial(self._run_handler, job), **content, **self._once
                )
            )
        except Declined:
            pass
        except KvonceError as error:
            if _is_blocked(job, error) and not (self._policy.rerunnable or self._policy.window_ms):
                self._blocked = error  # Every later message would become uncertain too.
                raise
            return _decide(job, error)
        except Exception as error:  # The next attempt finds out if the message has become uncertain.
            return Decision("failed" if job.started and not is_retry_later(error) else "waiting", error)
        finally:
            if job.started and not job.returned:
                release_django_connections()
        return Decision("applied" if job.started else "duplicate")

    def _may_have_sent(self, decision: Decision) -> bool:
        not_sent = isinstance(decision.error, NotSent) or getattr(decision.error, "not_sent", False)
        return not (self._policy.rerunnable or not_sent)

    async def _readmit(self, job: Job) -> None:
        """Skip a message that an operator has resolved as dead, as `kvclient inbox retry --all` does."""
        letter = await self._dead_letter(job)
        if letter.get("reason") != "rejected" or letter.get("retried"):
            return
        fields = {"fingerprint": letter["fingerprint"], "if_version": letter["version"]}
        await self._request("retry", job, dump_json(fields))

    async def _dead_letter(self, job: Job) -> Json:
        """Return the message's dead letter in the cluster, or no fields if it has none."""
        letters = (await self._request("dead-letters", job)).get("dead_letters", [])
        return next((each for each in letters if each["fingerprint"] == self._fingerprint(job)), {})

    async def _can_replay(self, job: Job, age: float) -> bool:
        consumer = await self._request("consumer")
        if not consumer:
            text = "the cluster has no keys of this consumer, so their retention is unknown; declare it with "
            raise KvonceError(f"{text}`kvclient inbox consumer NAME --retention DURATION`", "NOT_FOUND", "not_applied")
        retention = consumer["retention_ms"] / 1000
        if age < retention:
            return True
        record = await self._request("message", job)
        if record.get("state", "unrecorded") != "unrecorded":
            # A completed record prevents a second effect only if it outlasts the replay's attempt,
            # so at least half of its retention must remain.
            return bool(record["state"] != "completed" or record["age_ms"] / 1000 < retention / 2)
        return bool((await self._dead_letter(job)).get("retried"))

    def _fingerprint(self, job: Job) -> str:
        fields = Message(self._policy, job.key, job.message.body, job.fingerprint).content_fields
        return str(fields.get("fingerprint") or hashlib.sha256(job.message.body).hexdigest())

    async def _request(self, route: str, job: Job | None = None, body: bytes | None = None) -> Json:
        """Return an empty response if there is nothing to read or to change."""
        target = f"/v1/inbox/{route}/{escape(self._policy.consumer)}" + (f"/{escape(job.key)}" if job else "")
        request = Request("inbox" if body else "read", "POST" if body else "GET", target, httpx.Response.json, body)
        flow = self._policy.cluster.call(request, self._policy.timeout)
        try:
            return dict(await self._resolve(self._client._runner.run(flow)))
        except KvonceError as error:
            if error.status in (404, 409):
                return {}
            raise

    async def _resolve(self, value: Any) -> Any:
        return await value if self._is_async else value


def _is_blocked(job: Job, error: KvonceError) -> bool:
    """Report whether a permission, the feature level or a quota has rejected the staged transaction."""
    return job.returned and isinstance(error, HandlerError) and is_txn_blocked(error.__cause__)


def _decide(job: Job, error: KvonceError) -> Decision:
    if error.needs_dead_letter:
        return Decision("dead_letter", error)
    if error.action == "ack":
        return Decision("stale", error) if error.code == "STALE" else Decision("duplicate")
    if isinstance(error, HandlerError):
        return Decision("waiting" if _is_blocked(job, error) or is_retry_later(error) else "failed", error)
    if not job.started and (isinstance(error, InvalidArgumentError | AuthError) or error.code == "CLIENT_CLOSED"):
        raise error
    return Decision("waiting", error)
