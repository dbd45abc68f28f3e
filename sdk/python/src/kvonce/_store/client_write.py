"""Chooses how a client's write is deduplicated, and gives its error the key for a repeat."""

from typing import Protocol, TypeVar

from .._errors import KvonceError, Outcome
from .cluster import Cluster, Request
from .flow import Flow
from .keyed_write import KeyedWrite
from .new_write import NewWrite
from .repeat import Repeat
from .ticket import resembles_ticket

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)


def send_write(cluster: Cluster, write: Request[T], key: str | None, timeout: float, *, conditional: bool) -> Flow[T]:
    """Send a write. It is `conditional` if only its response shows whether it changed anything."""
    call: _Call[T]
    if key is None:
        call = NewWrite(cluster, write, conditional)
    elif resembles_ticket(key):
        call = Repeat(cluster, write, key, conditional)
    else:
        call = KeyedWrite(cluster, write, key)
    try:
        return (yield from call.run(timeout))
    except KvonceError as error:
        error.idempotency_key = call.key()
        raise
    except BaseException as interruption:  # such as CancelledError, which must keep its type
        key, outcome = call.key(), call.outcome
        vars(interruption).update(idempotency_key=key, outcome=outcome)
        interruption.add_note(f"The kvonce write with idempotency key {key} has the outcome {outcome}.")
        raise


class _Call(Protocol[T_co]):
    outcome: Outcome  # if it is interrupted now

    def run(self, timeout: float) -> Flow[T_co]: ...

    def key(self) -> str:
        """Return the idempotency key with which the caller can repeat the write."""
