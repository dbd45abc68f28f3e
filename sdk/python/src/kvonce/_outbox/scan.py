"""Pages through one kind of events in passes. client/sqloutbox/DESIGN.md describes the scans."""

import math
import time
from dataclasses import dataclass
from typing import Literal

from .batch import PAGE_ROWS, Row

UNBOUNDED = 2**63 - 1
# After a pass, a scan cools down for a multiple of the time that it has read, so that a backlog
# that cannot be sent does not keep the database busy.
_COOLDOWN_FACTOR = 4
_MAX_COOLDOWN_SECONDS = 5.0
# A minimum cooldown lets new batches end, because "oldest" reads past every event of a busy key.
_UNINDEXED_COOLDOWN_SECONDS = 0.25


@dataclass(eq=False)
class Scan:
    kind: Literal["due", "unordered", "keys", "oldest"]  # also the name of its statement
    mid_pass: bool = False
    after_id: int = 0  # the next page's cursor, in the fields that the kind needs
    after_time: int = 1
    from_key: str = ""
    previous: tuple[int, int, str] = (0, 1, "")  # the previous page's cursor
    repeating: bool = False  # The next page is the previous one, and is not urgent.
    upper_bound: int = UNBOUNDED  # ends the pass, although events keep arriving
    read_seconds: float = 0
    cooldown_until: float = -math.inf
    skip_cooldown: bool = False  # set when a page's batches have made progress

    def has_more(self) -> bool:
        return not self.repeating and (self.mid_pass or self.skip_cooldown)

    def is_cooling_down(self) -> bool:
        return not (self.mid_pass or self.skip_cooldown) and time.monotonic() < self.cooldown_until

    def arguments(self) -> tuple[object, ...]:
        """Return the next page's arguments after the outbox's name, and start a pass if necessary."""
        if not self.mid_pass:
            vars(self).update(vars(Scan(self.kind)))
        self.previous, self.repeating = (self.after_id, self.after_time, self.from_key), False
        return {
            "due": (self.after_time, self.after_time, self.after_id, self.upper_bound),
            "unordered": (self.after_id, self.upper_bound),
            "keys": (self.from_key, self.upper_bound),
            "oldest": (),
        }[self.kind]

    def advance(self, rows: list[Row]) -> list[Row]:
        """Move past a page, and return the rows to use."""
        self.mid_pass = len(rows) == PAGE_ROWS and self.kind != "oldest"
        if not self.mid_pass:
            return rows
        last = rows[-1]
        self.after_id, self.after_time = last.id, last.retry_at
        if self.kind != "keys" or last.order_key is None:
            return rows
        start = [row.order_key for row in rows].index(last.order_key)
        if start > PAGE_ROWS // 2:  # The key would get only a few events in each pass, so it starts the next page.
            self.from_key = last.order_key
            return rows[:start]
        self.from_key = last.order_key + "\x01"  # the smallest later key, because keys have no NUL
        return rows

    def repeat_page(self) -> None:
        """Keep events that will soon be admitted from waiting for the rest of a long pass."""
        if self.mid_pass:
            self.after_id, self.after_time, self.from_key = self.previous
            self.repeating = True

    def add_read_time(self, seconds: float, found_rows: bool) -> None:
        """Set the cooldown that follows if the page was the pass's last."""
        self.read_seconds += seconds
        least = _UNINDEXED_COOLDOWN_SECONDS if self.kind == "oldest" and found_rows else 0
        cooldown = min(_COOLDOWN_FACTOR * self.read_seconds, _MAX_COOLDOWN_SECONDS)
        self.cooldown_until = time.monotonic() + max(cooldown, least)


def new_scans(indexed: bool) -> list[Scan]:
    return [Scan("due"), Scan("unordered"), Scan("keys")] if indexed else [Scan("due"), Scan("oldest")]
