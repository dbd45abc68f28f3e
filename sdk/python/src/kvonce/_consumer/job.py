"""A consumer's attempt at a message, and what it knows of the earlier ones."""

import time
from dataclasses import dataclass, field

from .._consumer_message import BrokerMessage


@dataclass
class History:
    """What this process knows of a message's earlier attempts. The store has the count that matters."""

    # `failures` and `waits` set the backoff. A wait is a retry that is not the message's fault, as in an outage.
    failures: int = 0
    waits: int = 0
    transient_errors: int = 0
    # How many messages the consumer had applied when the handler last ran. If this one then turns out to be uncertain
    # and none has been applied since, the handler may be committing every transaction itself.
    applied_before: int | None = None


@dataclass
class Job:
    """One attempt at a message with a valid key."""

    message: BrokerMessage
    key: bytes
    fingerprint: bytes | None
    history: History | None = None
    started: bool = False  # whether the handler was called
    returned: bool = False  # whether it returned without an error
    # Whether the handler itself raised GiveUp, which rejects the message at once. A GiveUp from a nested call concerns
    # another message, and is an ordinary failure here.
    gave_up: bool = False
    since: float = field(default_factory=time.monotonic)

    @property
    def label(self) -> str:
        return self.key[:200].decode(errors="backslashreplace")
