"""Runs dead letters through a consumer's handler."""

import logging
import math
import time
from collections.abc import Callable, Generator, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Protocol, TypeVar

from .._consumer_message import (
    CODE_HEADER,
    CONSUMER_HEADER,
    REASON_HEADER,
    BrokerMessage,
    Decision,
    describe_error,
    header_value,
)
from .._consumer_replay import ReplayReport
from .._errors import HandlerError, KvonceError, RetryLater, invalid
from .job import Job

T = TypeVar("T")

_log = logging.getLogger("kvonce")

_MAX_CLOCK_SKEW = 300
_MAX_UNKNOWN_OUTCOMES = 5
_READMIT = "; to run it again, replay with readmit=True, or if an operator has rejected it, retry its key first"
_PROGRESS_SECONDS = 5.0
_SKIPPED_AS = {"CONFLICT": "conflict", "DEAD": "rejected", "UNCERTAIN": "uncertain", "STALE": "stale"}


@dataclass
class Letter:
    """A dead letter.

    Attributes:
        message: The original message.
        variant: If the letter does not record its origin, the message with another one.
        labels: The headers that were added to the letter.
        times: When the message was published or dead-lettered, in seconds since 1970, where known.
        is_foreign: Whether it comes from another topic or queue.
        settle: Removes the letter if its argument is true, and otherwise leaves it for another replay.
    """

    message: BrokerMessage
    variant: BrokerMessage | None
    labels: Mapping[str, str]
    times: Iterable[float | None]
    is_foreign: bool
    settle: Callable[[bool], None]

    def key_age(self) -> float:
        """Return how long ago the key may have been used. If it already had a record, that is unknown."""
        now, reason = time.time(), self.labels.get(REASON_HEADER)
        if CONSUMER_HEADER in self.labels and not reason:
            return math.inf
        # Workers of earlier releases write the code only in the reason, as "operation: CODE text".
        codes = self.labels.get(CODE_HEADER), (reason or "").partition(": ")[2].partition(" ")[0].rstrip(":")
        if any(code in ("CONFLICT", "DEAD", "UNCERTAIN") for code in codes):
            return math.inf
        return max((now - each for each in self.times if each and 0 < each < now + _MAX_CLOCK_SKEW), default=math.inf)


def parse_time(text: str | None) -> datetime | None:
    with suppress(ValueError):
        return datetime.fromisoformat(text or "")
    return None


class LetterSource(Protocol):
    def _letters(self, consumer: str) -> Generator[Letter, None, None]:
        """Yield the dead letters that exist at the start."""


class _Consumer(Protocol):
    """What a replay needs of `Consumer`."""

    name: str

    def _identify(self, message: BrokerMessage) -> Job: ...
    def _may_have_sent(self, decision: Decision) -> bool: ...
    async def _can_replay(self, job: Job, age: float) -> bool: ...
    async def _readmit(self, job: Job) -> None: ...
    async def _attempt(self, message: BrokerMessage) -> Decision: ...
    async def _call(self, function: Callable[..., T], *args: Any) -> T: ...
    async def _sleep(self, seconds: float) -> None: ...


class Replay:
    def __init__(self, consumer: _Consumer, readmit: bool, unlabeled: bool) -> None:
        self._consumer = consumer
        self._readmit = readmit
        self._unlabeled = unlabeled
        self._report = ReplayReport()
        self._unknown_outcomes = 0  # in a row

    async def run(self, source: LetterSource) -> ReplayReport:
        if not hasattr(source, "_letters"):
            raise invalid(f"source must be a KafkaSource or a RabbitSource, not {type(source).__name__}")
        consumer, reported = self._consumer, time.monotonic()
        letters = source._letters(consumer.name)
        try:
            while letter := await consumer._call(next, letters, None):
                await self._replay(letter)
                if time.monotonic() > reported + _PROGRESS_SECONDS:
                    reported = time.monotonic()
                    _log.info("consumer %r: replaying dead letters: %s", consumer.name, self._report)
        finally:
            await consumer._call(letters.close)
        return self._report

    async def _replay(self, letter: Letter) -> None:
        screened = await self._screen(letter)
        reason, detail = await self._attempt(screened) if isinstance(screened, Job) else screened
        if reason:
            self._report.skipped[reason] += 1
            _log.warning("consumer %r: leaving a dead letter as %s: %s", self._consumer.name, reason, detail)
        await self._consumer._call(letter.settle, not reason)
        if self._unknown_outcomes >= _MAX_UNKNOWN_OUTCOMES:  # An outage would make every message uncertain.
            text = f"{self._unknown_outcomes} messages in a row failed and may have been sent; check the downstream "
            raise HandlerError(f"{text}system, and replay again ({self._report})", "HANDLER_FAILED", "unknown")

    async def _screen(self, letter: Letter) -> Job | tuple[str, str]:
        """Return the letter's job, or the reason not to attempt it and an explanation."""
        owner = letter.labels.get(CONSUMER_HEADER)
        if letter.is_foreign or owner not in (None, header_value(self._consumer.name)):
            return "other_consumer", f"it comes from another consumer or source ({owner!r})"
        if owner is None and not self._unlabeled:
            return "unlabeled", "if it belongs to this consumer, replay with unlabeled=True"
        try:
            job = self._identify(letter)
        except KvonceError as error:
            return "invalid", error.message
        except RetryLater as error:
            return "invalid", f"cannot identify the message yet: {describe_error(error)}"
        if not await self._consumer._can_replay(job, letter.key_age()):
            risk = "may have expired so that the message could be applied twice"
            return "too_old", f"the key {job.label!r} was discarded, or {risk}"
        return job

    def _identify(self, letter: Letter) -> Job:
        job = self._consumer._identify(letter.message)
        other = self._consumer._identify(letter.variant) if letter.variant else job
        if (job.key, job.fingerprint) != (other.key, other.fingerprint):
            raise invalid("its key depends on the message's origin, which the dead letter does not record")
        return job

    async def _attempt(self, job: Job) -> tuple[str, str]:
        consumer = self._consumer
        if self._readmit:
            await consumer._readmit(job)
        while (decision := await consumer._attempt(job.message)).status == "waiting" and not _is_stopped(decision):
            if decision.error and decision.code == "INBOX_FULL":  # The consumer is paused, or out of quota.
                raise decision.error
            await consumer._sleep(decision.delay)
        return self._count(decision), f"message {decision.key!r}: {self._explain(decision)}"

    def _count(self, decision: Decision) -> str:
        if decision.status == "applied":
            self._report.applied += 1
            self._unknown_outcomes = 0
        elif decision.status == "duplicate":
            self._report.duplicates += 1
        elif decision.status == "failed":
            self._unknown_outcomes += self._consumer._may_have_sent(decision)
            return "failed"
        else:
            return "stopped" if _is_stopped(decision) else _SKIPPED_AS.get(decision.code, "invalid")
        return ""

    def _explain(self, decision: Decision) -> str:
        remedy = _READMIT if decision.code == "DEAD" and not self._readmit else ""
        return describe_error(decision.error) + remedy


def _is_stopped(decision: Decision) -> bool:
    return isinstance(decision.error, KvonceError) and decision.error.stopped
