"""Records the keys that another deduplicator has processed as done in the SQL inbox."""

import io
import logging
import re
import secrets
import time
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterable, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any, Literal

from .._encoding import to_bytes
from .._errors import InvalidArgumentError, KvonceError, OutcomeUnknownError, UnavailableError, invalid
from .._sql_import import ImportReport, RejectedKey
from .session import Session, describe
from .watcher import calls

_log = logging.getLogger("kvonce")

_BATCH_KEYS = 500
_BATCH_RESULT_BYTES = 1 << 20  # Each row repeats the result, and MySQL limits a statement's size.
_RETRIES = 9
_PROGRESS_SECONDS = 10.0
_REJECTED = "%d keys were not imported, because their messages are unfinished or dead; see the report, and resolve them"
_LOCKED = (
    "another connection has locked the SQLite database; if it reads the keys, read them on the import's "
    "connection instead, and repeat the import"
)
_CLOSED_CURSOR = ("named cursor isn't valid", "cursor cannot be created outside of a transaction")
_LOST = "the import is incomplete, so repeat it: the database has lost imported keys, as in a failover"
_END = object()

# Signs that an imported key was read incorrectly. Such a key would match no message, so a
# redelivery of its message would be applied again.
_MISREAD = {
    re.compile(r"[\x00\ufffd]"): "contains NUL or U+FFFD, which suggests that it was read in the wrong encoding",
    re.compile(r"\ufeff"): "contains a byte order mark, which the encoding utf-8-sig removes",
    re.compile(r"[\r\n]"): "contains a line ending",
    re.compile(r"^\s|\s$"): "starts or ends with white space",
}

Keys = Iterator[Any] | AsyncIterator[Any]


def iterate(keys: object, *, allow_async: bool) -> Keys:
    if isinstance(keys, io.IOBase):
        raise invalid("keys is a file, whose line endings would become part of the keys; remove them from each line")
    if allow_async and isinstance(keys, AsyncIterable):
        return aiter(keys)
    if isinstance(keys, str | bytes | bytearray | memoryview) or not isinstance(keys, Iterable):
        raise invalid(f"keys must be an iterable of keys, such as a list, not {type(keys).__name__}")
    return iter(keys)


def enclosed() -> KvonceError:
    return invalid(
        "import_keys commits each batch, which an enclosing transaction prevents; call it outside that "
        "transaction: use SQLAlchemy's connect() in place of begin(), or set atomic = False in a Django migration"
    )


async def require_no_stream(session: Session, keys: Keys) -> None:
    if not session.is_streaming():
        return
    while session.is_streaming() and await _next(session, keys) is not _END:
        pass  # psycopg locks the connection until the stream ends, so the caller's rollback would hang.
    raise invalid("the connection is streaming the result of a query; run that query on another connection")


async def _next(session: Session, keys: Keys) -> Any:
    return await session.resolve(anext(keys, _END)) if isinstance(keys, AsyncIterator) else next(keys, _END)


def _check_text(key: str) -> None:
    for pattern, problem in _MISREAD.items():
        if pattern.search(key):
            raise invalid(f"key {problem} (if the message's key really does, pass it as bytes)")


@dataclass
class KeyImport:
    """One call's import. `identify` validates a key, and returns its row's ID, consumer and key."""

    session: Session
    dialect: str
    sql: dict[str, str]
    identify: Callable[[object], tuple[bytes, bytes, bytes]]
    result: bytes
    retention_ms: int
    report: ImportReport = field(default_factory=ImportReport)
    witnesses: set[tuple[bytes, ...]] = field(default_factory=set)  # a new row of each batch

    async def run(self, keys: Keys) -> ImportReport:
        report, logged = self.report, time.monotonic()
        while batch := await self._read(keys):
            start = calls[self.session] = time.monotonic()  # Only a slow batch deserves the watcher's warning.
            await self._import(batch)
            if self.dialect == "sqlite":  # There, a batch blocks all writers.
                await self.session.sleep(time.monotonic() - start)
            if start - logged >= _PROGRESS_SECONDS:
                logged = start
                counts = report.imported, report.found, len(report.rejected)
                _log.info("importing keys: %d imported, %d found and %d rejected so far", *counts)
        await self._verify()
        if report.rejected:
            _log.warning(_REJECTED, len(report.rejected))
        elif not report.imported and not report.found:
            _log.warning("nothing was imported, because the input has no keys; check its source")
        return report

    async def _verify(self) -> None:
        """A failover can lose committed batches, and a pool can hide it. A witness is then new again."""
        rows, token = sorted(self.witnesses), secrets.token_bytes(16)
        for start in range(0, len(rows), self._batch_size()):
            stored = await self._insert_with_retries(rows[start : start + self._batch_size()], token)
            if any(bytes(holder) == token for _, holder, _ in stored):
                raise OutcomeUnknownError(_LOST, "UNAVAILABLE", "unknown")

    def _batch_size(self) -> int:
        return min(_BATCH_KEYS, _BATCH_RESULT_BYTES // len(self.result))

    @asynccontextmanager
    async def explain_errors(self) -> AsyncIterator[None]:
        try:
            yield
        except Exception as error:
            cause = describe(error)
            if self.dialect == "sqlite" and "database is locked" in cause:
                # Raising inside this block rolls back, which releases the lock that a failed commit
                # keeps.
                async with self.session.transaction():
                    raise UnavailableError(_LOCKED, "UNAVAILABLE", self._outcome()) from error
            if cause.startswith("[34000]") or any(text in cause for text in _CLOSED_CURSOR):
                text = "a commit closed the cursor that reads the keys; run its query on another connection"
                raise InvalidArgumentError(text, "INVALID_ARGUMENT", self._outcome()) from error
            if any(kind.__name__ in ("OperationalError", "InterfaceError") for kind in type(error).__mro__):
                text = f"the import is incomplete, so repeat it: {error}"
                raise OutcomeUnknownError(text, "UNAVAILABLE", "unknown") from error
            raise

    async def _read(self, keys: Keys) -> list[Any]:
        batch = []
        for _ in range(self._batch_size()):
            key = await _next(self.session, keys)
            if key is _END:
                break
            # Copy a mutable buffer, because the iterator may reuse it for the next key.
            batch.append(bytes(key) if isinstance(key, bytearray | memoryview) else key)
        await require_no_stream(self.session, keys)  # A generator runs its query only now.
        return batch

    async def _import(self, batch: list[Any]) -> None:
        rows, token = [self._to_row(key, index) for index, key in enumerate(batch)], secrets.token_bytes(16)
        stored = await self._insert_with_retries(sorted(set(rows)), token)
        states = {bytes(row_id): to_bytes("a column", state) for row_id, _, state in stored}
        new = {bytes(row_id) for row_id, holder, _ in stored if bytes(holder) == token}
        imported = len(new)
        added = [row for row in rows if row[0] in new]
        if not self.witnesses.isdisjoint(added):  # The input repeats a lost witness, which would hide the loss.
            raise OutcomeUnknownError(_LOST, "UNAVAILABLE", "unknown")
        self.witnesses.update(added[:1])
        rejected = [
            RejectedKey(key, "dead" if state in (b"dead", b"discarded") else "unfinished")
            for key, row in zip(batch, rows, strict=True)
            # With autocommit on MySQL, an operator can discard a dead row before it is read.
            if (state := states.get(row[0], b"dead")) not in (b"done", b"stale")
        ]
        self.report.imported += imported
        self.report.found += len(batch) - imported - len(rejected)
        self.report.rejected += rejected

    def _to_row(self, key: object, index: int) -> tuple[bytes, ...]:
        try:
            if isinstance(key, str):
                _check_text(key)
            return self.identify(key)
        except InvalidArgumentError as error:
            imported = self.report.imported
            index += imported + self.report.found + len(self.report.rejected)
            text = f"keys[{index}]: {error.message}; {imported} keys were imported, so correct it and repeat the import"
            raise InvalidArgumentError(text, error.code, self._outcome()) from None

    def _outcome(self) -> Literal["unknown", "not_applied"]:
        return "unknown" if self.report.imported else "not_applied"

    async def _insert_with_retries(self, rows: list[tuple[bytes, ...]], token: bytes) -> list[list[Any]]:
        """A worker that handles several messages in one transaction can deadlock with a batch."""
        for _ in range(_RETRIES):
            try:
                return await self._insert(rows, token)
            except Exception as error:
                if not describe(error).startswith(("[40001]", "[40P01]", "[1213]", "[3101]")):
                    raise
        return await self._insert(rows, token)

    async def _insert(self, rows: list[tuple[bytes, ...]], token: bytes) -> list[list[Any]]:
        """Return the ID, token and state of each row, whether it is new or not."""
        insert = self.sql["import_keys"].replace("{rows}", ", ".join([self.sql["import_keys_row"]] * len(rows)))
        values = [value for row in rows for value in (*row, token, self.result, self.retention_ms)]
        if self.dialect != "mysql":
            async with self.session.transaction():
                return await self.session.rows(insert, *values)
        await self.session.use_read_committed()
        async with self.session.transaction():
            await self.session.execute(insert, *values)
            read = self.sql["import_keys_read"].replace("{ids}", ", ".join("?" * len(rows)))
            return await self.session.rows(read, *(row[0] for row in rows))
