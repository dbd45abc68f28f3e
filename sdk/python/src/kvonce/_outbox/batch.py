"""A relay's rows, and the batches in which it sends them."""

import json
from dataclasses import dataclass
from typing import Any

from .._outbox_event import OutboxEvent

PAGE_ROWS = 200  # the limit in the statements
TIME_SLICE_SECONDS = 5.0  # limits how long a batch ignores an operator's changes to its rows


@dataclass(eq=False, slots=True)
class Row:
    """A stored event during one attempt to publish it."""

    id: int
    created_at: int
    failures: int
    retry_at: int
    topic: str
    order_key: str | None
    blocked: bool
    # These fields are loaded only for chosen events. The types of the last two depend on the driver.
    added_at: float = 0
    key: str = ""
    headers: Any = None
    body: Any = None
    # The attempt's result.
    error: str | None = None
    parked: bool = False

    def event(self) -> OutboxEvent:
        headers = json.loads(self.headers)
        if not isinstance(headers, dict) or not all(isinstance(value, str) for value in headers.values()):
            raise ValueError("the stored headers are not a JSON object of strings")
        body = self.body.encode() if isinstance(self.body, str) else bytes(self.body)
        order_key = text(self.order_key.encode(errors="surrogateescape")) if self.order_key else None
        return OutboxEvent(self.key, self.topic, body, order_key, headers)

    def made_progress(self) -> bool:
        return self.error is None or self.parked


@dataclass(eq=False)
class Page:
    """Tracks the batches that were chosen from one page."""

    kind: str  # its scan's
    hides_others: bool  # Later events can be read only after some of these have been tried.
    open: int = 0  # the batches that have not ended
    progressed: bool = False
    needs_repeat: bool = False  # The page has events that will probably be admitted soon.


@dataclass(eq=False, slots=True)
class Batch:
    """Events of one order key, from the oldest on, that one statement returned.

    A retry or an unordered event is a batch of its own.
    """

    key: str | int  # the order key, or else the event's ID
    page: Page
    rows: list[Row]
    next: int = 0  # the row that is running or starts next
    size: int = 0
    started_at: float = 0

    def is_retry(self) -> bool:
        return self.page.kind == "due"


def to_batches(kind: str, rows: list[Row]) -> list[Batch]:
    """Group the rows that are not blocked."""
    groups: dict[str | int, list[Row]] = {}
    for row in rows:
        if not row.blocked:
            groups.setdefault(row.id if row.order_key is None else row.order_key, []).append(row)
    page = Page(kind, kind == "oldest" and len(rows) == PAGE_ROWS)
    return [Batch(key, page, group) for key, group in groups.items()]


def text(column: str | bytes, errors: str = "backslashreplace") -> str:
    return column if isinstance(column, str) else str(column, "utf-8", errors)
