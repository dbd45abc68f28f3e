"""The text with which any process can repeat a sequenced write. All SDKs use the same format."""

import re
from dataclasses import dataclass, replace

from .._errors import Outcome, OutcomeUnknownError
from .identity import Identity

# The character outside ASCII makes the clients and nodes of 0.11.0 reject a ticket, instead of
# running the write again with the ticket as a new idempotency key.
_PREFIX = "kvonce-write\u00b7"
_HEX, _NUMBER = "([0-9a-f]{32})", "([0-9]{1,19})"
_TICKET = re.compile(_PREFIX + r"\.".join([_HEX, _NUMBER, _NUMBER, _NUMBER, _HEX, _HEX]))
# It also matches if an encoding has replaced or dropped that character.
_RESEMBLES_TICKET = re.compile(_PREFIX + r"|kvonce-write.{0,8}[0-9a-f]{32}\.")

# For a write that nothing can repeat safely. A repeat with it fails as unknown.
VOID_TICKET = _PREFIX + "void"


@dataclass(frozen=True)
class Ticket:
    identity: Identity
    sequence: int
    first_outstanding: int
    salt: str

    def __str__(self) -> str:
        cluster_id, client_id, secret = self.identity.cluster_id, self.identity.client_id, self.identity.secret
        return f"{_PREFIX}{cluster_id}.{client_id}.{self.sequence}.{self.first_outstanding}.{self.salt}.{secret}"

    def acknowledged(self, *, applied: bool) -> "Ticket":
        """Return the ticket for a write whose outcome is known, and whose response the cluster may discard.

        It records the outcome as a first outstanding number that no request can have.
        """
        return replace(self, first_outstanding=self.sequence + 1 if applied else 0)

    def recorded_outcome(self) -> Outcome | None:
        if self.first_outstanding == 0:
            return "not_applied"
        return "applied" if self.first_outstanding > self.sequence else None


def resembles_ticket(key: object) -> bool:
    return isinstance(key, str) and _RESEMBLES_TICKET.search(key) is not None


def parse_ticket(text: str) -> Ticket:
    match = _TICKET.fullmatch(text.strip())
    if not match:
        message = "the error's idempotency key is damaged or truncated; pass it unchanged"
        raise OutcomeUnknownError(message, "INVALID_ARGUMENT")
    cluster_id, client_id, sequence, first_outstanding, salt, secret = match.groups()
    return Ticket(Identity(cluster_id, client_id, secret), int(sequence), int(first_outstanding), salt)
