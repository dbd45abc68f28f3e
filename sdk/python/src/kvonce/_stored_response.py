"""The middleware's responses and errors."""

import http.client
from dataclasses import dataclass, field

from ._encoding import dump_json
from ._errors import Outcome

Headers = list[tuple[str, str]]  # with names in lower case

_FRAMING = ("content-length", "transfer-encoding", "trailer")
BODILESS = (204, 304)


@dataclass(frozen=True)
class Response:
    status: int
    headers: Headers = field(default_factory=list)
    body: bytes = b""
    digest: bytes = b""  # replaces a body that was too large to buffer

    def exceeds(self, limit: int) -> bool:
        return bool(self.digest) or len(self.body) > limit

    def framed(self) -> "Response":
        """Return the response with the Content-Length of its body."""
        headers = [(name, value) for name, value in self.headers if name not in _FRAMING]
        if self.status in BODILESS:
            return Response(self.status, headers)
        return Response(self.status, [*headers, ("content-length", str(len(self.body)))], self.body)


@dataclass(eq=False)
class Problem(Exception):  # noqa: N818 - named as in RFC 9457 and in Go
    """An error that the middleware reports to a caller."""

    status: int
    code: str
    detail: str
    outcome: Outcome = "refused"
    headers: Headers = field(default_factory=list)

    def response(self) -> Response:
        fields = {"status": self.status, "title": http.client.responses[self.status], "detail": self.detail}
        body = dump_json(fields | {"code": self.code, "outcome": self.outcome})
        return Response(self.status, [("content-type", "application/problem+json"), *self.headers], body)
