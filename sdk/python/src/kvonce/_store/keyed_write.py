"""A write that the cluster stores under an idempotency key."""

from dataclasses import replace
from typing import Generic, TypeVar

from .._encoding import idempotency_header
from .._errors import Outcome
from .cluster import Cluster, Request
from .flow import Flow

T = TypeVar("T")


class KeyedWrite(Generic[T]):
    """A write with the caller's key. An earlier call may have used it, so this one speaks only for itself."""

    outcome: Outcome = "unknown"

    def __init__(self, cluster: Cluster, write: Request[T], key: str) -> None:
        self._cluster, self._key = cluster, key
        self._request = replace(with_key(write, key), unsent_outcome="refused")

    def key(self) -> str:
        return self._key

    def run(self, timeout: float) -> Flow[T]:
        return self._cluster.call(self._request, timeout)


def with_key(write: Request[T], key: str) -> Request[T]:
    return replace(write, headers={"Idempotency-Key": idempotency_header(key)})
