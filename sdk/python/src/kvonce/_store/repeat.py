"""Repeats a write with the ticket from its error."""

from dataclasses import replace
from typing import Generic, TypeVar

from .._errors import KvonceError, Outcome
from .cluster import Cluster, Request
from .default_attempts import Attempts, ends_registration, unknown, without_response
from .flow import Flow
from .identity import Position
from .ticket import parse_ticket

T = TypeVar("T")


class Repeat(Generic[T]):
    """Sends a write again under the number in its ticket.

    It never falls back to a key, because the write may have run and failed, as a declined debit does.
    """

    outcome: Outcome = "unknown"

    def __init__(self, cluster: Cluster, write: Request[T], ticket: str, conditional: bool) -> None:
        self._cluster, self._ticket, self._conditional = cluster, ticket, conditional
        self._write = replace(write, unsent_outcome="refused")

    def key(self) -> str:
        return self._ticket

    def run(self, timeout: float) -> Flow[T]:
        ticket = parse_ticket(self._ticket)
        if outcome := ticket.recorded_outcome():
            gone = KvonceError("the write has finished, and its response is gone", "ANSWER_GONE", outcome)
            raise self._explain(gone)
        position = Position(ticket.sequence, ticket.first_outstanding)
        attempts = Attempts(ticket.identity, self._write, ticket.salt, lambda: position)
        try:
            return (yield from attempts.run(self._cluster, timeout))
        except KvonceError as error:
            raise self._explain(error) from error.__cause__

    def _explain(self, error: KvonceError) -> KvonceError:
        if error.outcome == "applied":
            return without_response(error, self._conditional)
        if error.code == "SEQUENCE_REUSED":
            return unknown(error, "the arguments differ from those of the call that this idempotency key belongs to")
        if error.code == "WRONG_SECRET":
            return unknown(error, "the write may have been applied, and only its own user can repeat it")
        if error.outcome != "not_applied" and ends_registration(error):
            return unknown(error, "the write may have been applied, and no repeat can find out")
        return error
