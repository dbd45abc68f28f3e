"""What a write without an idempotency key has in common with its repeat."""

from collections.abc import Callable
from dataclasses import replace
from typing import Generic, TypeVar

import httpx

from .._errors import KvonceError, OutcomeUnknownError
from .cluster import Cluster, History, Request
from .flow import Flow
from .identity import Identity, Position, is_over, review, typed

T = TypeVar("T")

# Another copy of this process, such as one resumed from the same snapshot, has used the number.
_NUMBER_TAKEN = ("SEQUENCE_REUSED", "STALE_SEQUENCE")


class Attempts(Generic[T]):
    """One call's attempts at a sequenced write. Unlike a session's, they never wait for the registry."""

    def __init__(self, identity: Identity, write: Request[T], salt: str, position: Callable[[], Position]) -> None:
        self.response_bytes = 0
        self.full_quota = ""  # the error that made it cancel the write
        self._write, self._position = write, position
        self._request = identity.write_request(replace(write, parse=self._parse), salt, self._next_position)
        self._request.review = self._review
        self.history = History(self._request)

    def run(self, cluster: Cluster, timeout: float) -> Flow[T]:
        return cluster.call(self._request, timeout, self.history)

    def _next_position(self) -> Position:
        position = self._position()
        return position._replace(cancels=True) if self.full_quota else position

    def _parse(self, response: httpx.Response) -> T:
        self.response_bytes = len(response.content)
        return self._write.parse(response)

    def _review(self, problem: KvonceError, response: httpx.Response) -> KvonceError:
        if problem.code == "WRONG_CLUSTER":
            problem.status = 410  # final, because the endpoints may now belong to a new cluster
        if problem.code == "ANSWERS_FULL":
            self.full_quota = problem.message  # an unresolved write can keep it full for a whole TTL
        return review(problem, response)


def ends_registration(error: KvonceError) -> bool:
    return is_over(error) or error.code in _NUMBER_TAKEN


def without_response(error: KvonceError, conditional: bool) -> KvonceError:
    """Return the error for a write that has run, but whose response is gone."""
    if conditional:
        return unknown(error, "the write has run, but no repeat can find out whether its condition held")
    return typed(error)


def unknown(error: KvonceError, reason: str) -> KvonceError:
    return OutcomeUnknownError(f"{reason}: {error.message}", error.code, status=error.status)
