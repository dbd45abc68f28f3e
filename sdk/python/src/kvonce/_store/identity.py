"""The requests of a registered client, and the meaning of their errors."""

import secrets
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import NamedTuple, TypeVar

import httpx

from .._encoding import escape, read
from .._errors import KvonceError, ResultUnavailableError, UnavailableError
from .cluster import Request

T = TypeVar("T")


class Position(NamedTuple):
    """What one attempt at a write says about sequence numbers."""

    sequence: int
    first_outstanding: int
    cancels: bool = False  # it asks for the stored response, and otherwise stops the write from running


@dataclass(frozen=True)
class Identity:
    """Names an entry in the cluster's client registry. The IDs are escaped for a URL."""

    cluster_id: str
    client_id: str
    secret: str = field(repr=False)

    def write_request(self, write: Request[T], salt: str, position: Callable[[], Position]) -> Request[T]:
        """Return the write as a sequenced request. `position` is called before each attempt."""

        def stamp() -> str:
            sequence, first_outstanding, cancels = position()
            cancel = "&cancel" if cancels else ""
            return f"{cancel}&sequence={sequence}&first_outstanding={min(first_outstanding, sequence)}"

        def parse(response: httpx.Response) -> T:
            if not _is_from_log(response):
                raise ValueError("the response is not from the log")
            return write.parse(response)

        separator = "&" if "?" in write.target else "?"
        target = f"{write.target}{separator}{self._query()}&salt={salt}"
        return replace(write, target=target, headers=_headers(self.secret), parse=parse, stamp=stamp, review=review)

    def own_request(self, name: str, stamp: Callable[[], str]) -> Request[object]:
        """Return a keepalive or a close. `stamp` must add the first outstanding number."""
        target = f"/v1/clients/{name}?{self._query()}"
        headers = _headers(self.secret)
        return Request("read", "POST", target, httpx.Response.json, None, headers, protected=True, stamp=stamp)

    def _query(self) -> str:
        return f"cluster_id={self.cluster_id}&client_id={self.client_id}"


@dataclass(frozen=True)
class Registered:
    """The cluster's response to a registration."""

    identity: Identity
    ttl: float
    window: int


def random_hex() -> str:
    """Return a secret or a salt."""
    return secrets.token_hex(16)


def register_request(query: str, secret: str, stamp: Callable[[], str]) -> Request[Registered]:
    def parse(response: httpx.Response) -> Registered:
        fields = response.json()
        cluster_id, client_id = (escape(read(fields, name, str).encode()) for name in ("cluster_id", "client_id"))
        ttl = read(fields, "ttl_ms", int) / 1000
        return Registered(Identity(cluster_id, client_id, secret), ttl, read(fields, "window", int))

    target = f"/v1/clients/register?{query}"
    return Request("read", "POST", target, parse, None, _headers(secret), stamp=stamp, commits=True)


def review(problem: KvonceError, response: httpx.Response) -> KvonceError:
    """Keep an outcome that the log has decided. Any other rejection holds only for its attempt."""
    if problem.code == "WRONG_CLUSTER":  # a restored cluster runs nothing for the old one's clients
        return UnavailableError(problem.message, problem.code, "refused", status=problem.status)
    if problem.outcome != "unknown" and not _is_from_log(response):
        problem.outcome = "refused"
    return problem


def is_over(error: KvonceError) -> bool:
    """Report whether the cluster no longer has the registration."""
    gone = error.status == 410 and error.code in ("CLIENT_EXPIRED", "UNKNOWN_CLIENT", "WRONG_CLUSTER")
    return gone or error.code == "WRONG_SECRET"


def typed(error: KvonceError) -> KvonceError:
    """Give the error of a write that was applied the class for a missing result."""
    if error.outcome == "applied":
        return ResultUnavailableError(error.message, error.code, "applied", status=error.status)
    return error


def _headers(secret: str) -> dict[str, str]:
    return {"Kvonce-Secret": secret}


def _is_from_log(response: httpx.Response) -> bool:
    return "Kvonce-Index" in response.headers
