"""Lets a function close a session whose commit() was deferred."""

import importlib
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any


class DeferredClose:
    """Keeps a session's close() from undoing its deferred commit, unless it has written since."""

    def __init__(self, session: Any) -> None:
        self._session = session
        self._is_committed = False

    def record_commit(self) -> None:
        self._is_committed = True

    @contextmanager
    def installed(self) -> Iterator[None]:
        if "close" in vars(self._session):  # The application has replaced it.
            yield
            return
        event = importlib.import_module("sqlalchemy.event")
        event.listen(self._session, "after_flush", self._after_flush)
        event.listen(self._session, "do_orm_execute", self._before_statement)
        self._session.close = self._close
        try:
            yield
        finally:
            del self._session.close
            event.remove(self._session, "do_orm_execute", self._before_statement)
            event.remove(self._session, "after_flush", self._after_flush)

    def _after_flush(self, *_: object) -> None:
        self._is_committed = False

    def _before_statement(self, statement: Any) -> None:
        if not statement.is_select:
            self._is_committed = False

    def _close(self) -> None:
        if self._is_committed:
            self._session.expunge_all()
        else:
            type(self._session).close(self._session)  # This ends the call's savepoint, so the attempt fails.
