"""The report of an import of keys into the SQL inbox."""

from dataclasses import dataclass, field
from typing import Literal

from ._encoding import Data


@dataclass(frozen=True)
class RejectedKey:
    """A key, as it was passed, whose message needs an operator's decision."""

    key: Data
    reason: Literal["unfinished", "dead"]


@dataclass
class ImportReport:
    """The outcome of `SqlInbox.import_keys`.

    Attributes:
        imported: The number of new keys.
        found: The number of keys that were already done or stale, including repetitions in the input.
        rejected: The other keys, whose records are unchanged.
    """

    imported: int = 0
    found: int = 0
    rejected: list[RejectedKey] = field(default_factory=list)
