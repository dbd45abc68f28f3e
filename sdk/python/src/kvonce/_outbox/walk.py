"""Pages through one kind of events in laps. client/sqloutbox/DESIGN.md describes the walks."""

import math
import time
from dataclasses import dataclass
from typing import Literal

from .chain import PAGE_ROWS, Row

NO_TOP = 2**63 - 1
# After a lap, a walk rests for a multiple of the time that it has read, so that a backlog that
# cannot be sent does not keep the database busy.
_REST_FACTOR = 4
_MAX_REST_SECONDS = 5.0
_UNINDEXED_REST_SECONDS = 0.25  # lets new chains end, because "oldest" passes every event of a busy key


@dataclass(eq=False)
class Walk:
    kind: Literal["due", "unordered", "keys", "oldest"]  # also the name of its statement
    mid_lap: bool = False
    after_id: int = 0  # the next page's position, in the fields that the kind needs
    after_time: int = 1
    from_key: str = ""
    previous: tuple[int, int, str] = (0, 1, "")  # the previous page's position
    repeating: bool = False  # The next page is the previous one, and is not urgent.
    top: int = NO_TOP  # ends the lap, although events keep arriving
    read_seconds: float = 0
    rest_until: float = -math.inf
    wanted: bool = False  # skips the rest after this lap, because its chains have made progress

    def has_more(self) -> bool:
        return not self.repeating and (self.mid_lap or self.wanted)

    def is_resting(self) -> bool:
        return not (self.mid_lap or self.wanted) and time.monotonic() < self.rest_until

    def arguments(self) -> tuple[object, ...]:
        """Return the next page's arguments after the outbox's name, and start a lap if necessary."""
        if not self.mid_lap:
            vars(self).update(vars(Walk(self.kind)))
        self.previous, self.repeating = (self.after_id, self.after_time, self.from_key), False
        return {
            "due": (self.after_time, self.after_time, self.after_id, self.top),
            "unordered": (self.after_id, self.top),
            "keys": (self.from_key, self.top),
            "oldest": (),
        }[self.kind]

    def advance(self, rows: list[Row]) -> list[Row]:
        """Move past a page, and return the rows to use."""
        self.mid_lap = len(rows) == PAGE_ROWS and self.kind != "oldest"
        if not self.mid_lap:
            return rows
        last = rows[-1]
        self.after_id, self.after_time = last.id, last.retry_at
        if self.kind != "keys" or last.order_key is None:
            return rows
        start = [row.order_key for row in rows].index(last.order_key)
        if start > PAGE_ROWS // 2:  # The key would get only a few events in each lap, so it starts the next page.
            self.from_key = last.order_key
            return rows[:start]
        self.from_key = last.order_key + "\x01"  # the smallest later key, because keys have no NUL
        return rows

    def repeat_page(self) -> None:
        """Keep events that will soon be admitted from waiting for the rest of a long lap."""
        if self.mid_lap:
            self.after_id, self.after_time, self.from_key = self.previous
            self.repeating = True

    def add_read_time(self, seconds: float, found_rows: bool) -> None:
        """Set the rest that follows if the page was the lap's last."""
        self.read_seconds += seconds
        least = _UNINDEXED_REST_SECONDS if self.kind == "oldest" and found_rows else 0
        self.rest_until = time.monotonic() + max(min(_REST_FACTOR * self.read_seconds, _MAX_REST_SECONDS), least)


def new_walks(indexed: bool) -> list[Walk]:
    return [Walk("due"), Walk("unordered"), Walk("keys")] if indexed else [Walk("due"), Walk("oldest")]
