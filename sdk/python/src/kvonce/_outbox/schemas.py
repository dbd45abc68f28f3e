"""Warns of events that were added to another schema's tables, where no relay runs."""

import logging
import math
import time
from collections import deque
from contextlib import suppress

from .._sql.schemas import in_schema, other_schemas
from .._sql.session import Session
from .database import Database

_log = logging.getLogger("kvonce")

_BUDGET_SECONDS = 0.25  # how long one status check may start queries in other schemas
_PASS_SECONDS_PER_SCHEMA = 1.0  # limits the cost of the search if each of many schemas has a relay
_MAX_NAMED = 10
_UNRELAYED = (
    "outbox %r: other schemas have events that no relay publishes; "
    "use the option schema to run a relay for each schema, or to add all events to one schema: %s"
)


class OtherSchemas:
    def __init__(self, statements: dict[str, str], dialect: str, name: str) -> None:
        self._sql = statements
        self._dialect = dialect
        self._name = name
        self._pending: deque[str] = deque()  # what remains of the current pass
        self._next_pass_at = -math.inf

    def warn_of_unrelayed(self, database: Database) -> None:
        """Continue the search. It ignores errors, because those tables are not the relay's own."""
        if self._dialect != "sqlite":
            with suppress(Exception):
                database.call(self._search)

    async def _search(self, session: Session) -> None:
        if not self._pending and time.monotonic() >= self._next_pass_at:
            self._pending.extend(await other_schemas(session, self._sql))
            self._next_pass_at = time.monotonic() + len(self._pending) * _PASS_SECONDS_PER_SCHEMA
        found: list[str] = []
        deadline = time.monotonic() + _BUDGET_SECONDS
        while self._pending and len(found) < _MAX_NAMED and time.monotonic() < deadline:
            schema = self._pending.popleft()
            if await self._has_unrelayed(session, schema):
                found.append(schema)
        if found:
            _log.warning(_UNRELAYED, self._name, ", ".join(found))

    async def _has_unrelayed(self, session: Session, schema: str) -> bool:
        await session.execute("BEGIN")
        try:
            if self._dialect == "postgres":
                await session.execute(self._sql["limit_time"])
            return await session.number(in_schema(self._sql["has_unrelayed"], schema, self._name.encode())) > 0
        except Exception:
            return False
        finally:
            await session.execute("ROLLBACK")
