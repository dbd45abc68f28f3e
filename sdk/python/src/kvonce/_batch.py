"""The items and results of `process_batch`."""

from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass

from ._encoding import Data
from ._errors import Action, KvonceError
from ._result import Receipt
from ._txn import Compare, Op


@dataclass(frozen=True)
class BatchItem:
    """One message for `process_batch`. The fields are the arguments of `process`."""

    key: Data
    _: KW_ONLY
    compare: Sequence[Compare] = ()
    then: Sequence[Op] = ()
    otherwise: Sequence[Op] = ()
    record_failed: bool = False
    body: Data | None = None
    fingerprint: Data | None = None


@dataclass(frozen=True)
class BatchResult:
    """Either the receipt that `process` would return for a message, or the error that it would raise."""

    receipt: Receipt[None] | None
    error: KvonceError | None

    @property
    def action(self) -> Action:
        """What to do with the message's delivery."""
        return self.error.action if self.error else "ack"
