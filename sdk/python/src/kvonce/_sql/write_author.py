"""Tells which SQLAlchemy session is sending a statement on a connection that several of them share.

No event reports that, and a listener of `do_orm_execute` on the Session class would slow the whole
program. The call stack shows it, except for a statement on the result of `session.connection()`.
"""

import importlib
import inspect
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any


class WriteAuthors:
    """Follows the sessions on one call's connection."""

    def __init__(self, earlier_sessions: list[Any]) -> None:
        # The sessions whose connection() was called, the latest last, each with its transaction.
        self._lenders = {session: session.get_transaction() for session in earlier_sessions}
        self._replaced: dict[Any, object] = {}  # each session's own attribute `connection`, or None

    def record_begin(self, session: Any) -> None:
        if (session, "connection") in _running_methods():  # That call may precede the replacement below.
            self._record_loan(session)
        if session not in self._replaced:
            self._replaced[session] = vars(session).get("connection")
            session.connection = partial(self._lend, session, session.connection)

    def current(self) -> Any:
        """Return the session that is sending the statement, or None if the function uses the connection itself."""
        for session, _ in _running_methods():
            return session
        for session, transaction in reversed(self._lenders.items()):
            if session.get_transaction() is transaction:
                return session
        return None

    def close(self) -> None:
        for session, earlier in self._replaced.items():
            if earlier is None:
                del session.connection
            else:
                session.connection = earlier

    def _lend(self, session: Any, get_connection: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        connection = get_connection(*args, **kwargs)
        self._record_loan(session)
        return connection

    def _record_loan(self, session: Any) -> None:
        self._lenders.pop(session, None)
        self._lenders[session] = session.get_transaction()


def _running_methods() -> Iterator[tuple[Any, str]]:
    """Yield the session and the name of each running method of Session, the innermost first."""
    session_class = importlib.import_module("sqlalchemy.orm").Session
    frame = inspect.currentframe()
    while frame is not None:
        if frame.f_globals.get("__name__") == session_class.__module__:
            instance = frame.f_locals.get("self")
            if isinstance(instance, session_class):
                yield instance, frame.f_code.co_name
        frame = frame.f_back
