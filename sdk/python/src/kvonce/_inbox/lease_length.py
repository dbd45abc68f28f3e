"""How long a lease to request.

A lease counts from when its request was sent, so the wait in a busy cluster's queue uses it up. If
the same lease were requested again, no function would start, and each retry would lengthen the queue.
"""

import math
from collections.abc import Callable
from typing import TypeVar

import httpx

from .._encoding import Json
from .._errors import KvonceError
from .._store.cluster import Request
from .._store.flow import Flow
from .message import Message, Policy

T = TypeVar("T")

_DELAYS_PER_LEASE = 4  # lets a grant arrive before its first renewal is due, at a third of its lease
_MAX_LENGTHENED_MS = 45_000


def with_lease(policy: Policy, send: Callable[[int], Flow[T]]) -> Flow[T]:
    """Call `send` with the lease in milliseconds, and again if the cluster's limit requires a shorter one."""
    lease_ms = _choose_ms(policy)
    try:
        return (yield from send(lease_ms))
    except KvonceError as error:
        shorter_ms = _choose_ms(policy)
        if error.code != "INVALID_COMMAND" or shorter_ms >= lease_ms:
            raise
    return (yield from send(shorter_ms))


def lease_request(message: Message, call: str, fields: Json, *, protected: bool) -> Request[Json]:
    """Return a begin or extend request that notes inbox_lease_max_ms if it exceeds that."""

    def note_limit(problem: KvonceError, response: httpx.Response) -> KvonceError:
        limit_ms = response.json().get("limit")
        if problem.code == "INVALID_COMMAND" and "lease_ms" in problem.message and isinstance(limit_ms, int):
            message.policy.cluster.lease_limit_ms.note(limit_ms)
        return problem

    request = message.request(call, fields, protected=protected)
    request.review = note_limit
    return request


def _choose_ms(policy: Policy) -> int:
    if not policy.lease_ms:  # the cluster's default
        return 0
    wanted_ms = _DELAYS_PER_LEASE * policy.cluster.write_delay.get(0) * 1000
    cluster_limit_ms = policy.cluster.lease_limit_ms.get(math.inf)
    # A lease must fit in the idempotency window, of which the allowed clock skew takes at most half.
    window_limit_ms = policy.window_ms / 2 or math.inf
    return max(policy.lease_ms, int(min(wanted_ms, _MAX_LENGTHENED_MS, cluster_limit_ms, window_limit_ms)))
