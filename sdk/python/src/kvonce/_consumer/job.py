"""A consumer's attempt at a message, and what it knows of the earlier ones."""

import time
from dataclasses import dataclass, field

from .._consumer_message import BrokerMessage


@dataclass
class History:
    """What this process knows of a message's earlier attempts. The store has the count that matters."""

    failures: int = 0
    waits: int = 0
    transient_errors: int = 0
    applied_before: int | None = None  # the messages that were applied when the handler last ran


@dataclass
class Job:
    """One attempt at a message with a valid key."""

    message: BrokerMessage
    key: bytes
    fingerprint: bytes | None
    history: History | None = None
    started: bool = False  # whether the handler was called
    returned: bool = False
    gave_up: bool = False  # whether it raised GiveUp, and not a call that it made
    since: float = field(default_factory=time.monotonic)

    @property
    def label(self) -> str:
        return self.key[:200].decode(errors="backslashreplace")
