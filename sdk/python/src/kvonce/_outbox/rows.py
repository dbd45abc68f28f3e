"""Reads and changes the outbox's rows."""

import secrets
import time
from collections.abc import Iterable

from .._outbox_event import OutboxStatus
from .._sql.session import Session
from .batch import Batch, Row, text, to_batches
from .scan import UNBOUNDED, Scan
from .sender import Sender


class Rows:
    def __init__(self, statements: dict[str, str], dialect: str, name: str) -> None:
        self._sql = statements
        self._dialect = dialect
        self._name = self.encode(name)

    async def execute(self, session: Session, statement: str, *values: object) -> int:
        return await session.execute(self._sql[statement], *map(self.encode, values))

    async def delete(self, session: Session, rows: list[Row]) -> None:
        times = _listed({row.created_at for row in rows})
        await session.execute(self._with_ids("delete", (row.id for row in rows)).replace("{times}", times))

    async def has_index(self, session: Session) -> bool:
        return await session.number(self._sql["has_index"]) > 0

    def create_index(self) -> str:
        return self._sql["create_index"]

    async def remedy(self, session: Session, check: str) -> str:
        return text((await session.query(self._sql[check]))[0]) if self._dialect == "postgres" else ""

    async def owner(self, session: Session) -> str:
        rows = await session.rows(self._sql["owner"], self._name)
        return text(rows[0][0]) if rows else ""

    async def status(self, session: Session) -> OutboxStatus:
        statement = self._sql["status"]
        if self._dialect == "postgres":  # Two columns have the same name, and a row may be a dict.
            statement = f"SELECT * FROM ({statement}) AS status (events, failing, age)"
        events, failing, age_ms = await session.query(statement, *[self._name] * 3)
        return OutboxStatus(int(events), int(failing), max(int(age_ms), 0) / 1000)

    async def read(self, session: Session, scans: list[Scan], sender: Sender) -> list[Batch]:
        """Take a page from each scan, and return batches whose transactions no synchronous failover can lose.

        The connection must be in autocommit mode, and must be closed after an error.
        """
        if self._dialect == "postgres":
            await session.execute("BEGIN ISOLATION LEVEL READ COMMITTED")
            await session.execute(self._sql["configure"])
        elif self._dialect == "mysql":
            await session.execute("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")
            await session.execute("START TRANSACTION")
        batches: list[Batch] = []
        for scan in scans:
            batches += to_batches(scan.kind, await self._read_page(session, scan, sender))
        chosen = sender.choose(batches)
        for scan in scans:
            if any(batch.page.needs_repeat and batch.page.kind == scan.kind for batch in batches):
                scan.repeat_page()
        batches = await self._load(session, chosen)
        if self._dialect != "sqlite":  # It has no replication, and a transaction might take the write lock.
            if batches:  # A write makes the commit wait until the standby has all that was read.
                barrier = secrets.token_hex(16)
                await self.execute(session, "register", barrier)
                await self.execute(session, "unregister", barrier)
            await session.execute("COMMIT")
        return batches

    async def _read_page(self, session: Session, scan: Scan, sender: Sender) -> list[Row]:
        statement, start = self._sql[scan.kind], time.monotonic()
        if scan.kind == "oldest":
            statement = self._with_ids("oldest", [0, *sender.busy_ids()])  # The list must not be empty.
        rows = await session.rows(statement, self._name, *map(self.encode, scan.arguments()))
        page = scan.advance([_to_row(*columns) for columns in rows])
        if scan.mid_pass:
            await self._prepare_next_page(session, scan, page)
        scan.add_read_time(time.monotonic() - start, bool(page))
        return page

    async def _prepare_next_page(self, session: Session, scan: Scan, page: list[Row]) -> None:
        if scan.upper_bound == UNBOUNDED:  # Most passes have one page, and need no limit.
            last_id, now_ms = await session.query(self._sql["top"])
            scan.upper_bound = int(now_ms if scan.kind == "due" else last_id)
        # The next page skips a single key's backlog anyway.
        if scan.kind == "keys" and page[0].order_key != page[-1].order_key and all(row.blocked for row in page):
            [next_key] = await session.query(self._sql["skip"], self._name, self.encode(scan.from_key))
            scan.from_key = _to_key(next_key) or scan.from_key

    async def _load(self, session: Session, batches: list[Batch]) -> list[Batch]:
        """Complete the rows, and leave out those that another relay or an operator has deleted."""
        chosen = {row.id: row for batch in batches for row in batch.rows}
        if not chosen:
            return []
        for row_id, age_ms, key, headers, body in await session.rows(self._with_ids("load", chosen)):
            row = chosen.pop(int(row_id))
            row.added_at = time.monotonic() - max(int(age_ms), 0) / 1000
            row.key, row.headers = text(key), headers
            row.body = str(body) if isinstance(body, int | float) else body  # SQLite's columns accept any type.
        for batch in batches:
            batch.rows = [row for row in batch.rows if row.id not in chosen]
        return [batch for batch in batches if batch.rows]

    def _with_ids(self, statement: str, ids: Iterable[int]) -> str:
        return self._sql[statement].replace("{ids}", _listed(ids))

    def encode(self, value: object) -> object:
        """MySQL's columns hold UTF-8, whatever the connection's character set is."""
        return value.encode(errors="surrogateescape") if self._dialect == "mysql" and isinstance(value, str) else value


def _to_row(row_id: int, created_at: int, failures: int, retry_at: int, topic: str, key: str, blocker: object) -> Row:
    numbers = int(row_id), int(created_at), int(failures), int(retry_at)
    return Row(*numbers, text(topic), _to_key(key), blocker is not None)


def _to_key(column: str | bytes | None) -> str | None:
    """A scan sends the key back to the database, so even invalid UTF-8 must keep its bytes."""
    return None if column is None else text(column, "surrogateescape")


def _listed(numbers: Iterable[int]) -> str:
    return ",".join(map(str, numbers))
