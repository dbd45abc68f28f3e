"""Keeps an asyncio connection from committing a transaction that lacks part of its work."""

import importlib
from collections.abc import Callable, Generator
from functools import partial
from typing import Any

from .._errors import HandlerError, invalid
from .private import private_member

_LIBPQ_IN_ERROR = 3
_ABORTED = (
    "the transaction was rolled back, because one of its statements failed; await every statement before the "
    "commit, and do not ignore its error"
)


def refuse_commit(connection: Any, reason: str) -> Callable[[], None]:
    """Make a commit raise an error, until the returned function is called."""
    error = invalid(f"the transaction cannot be committed, because {reason}")
    if hasattr(connection, "sync_session"):
        return _listen(connection.sync_session, "before_commit", error)
    if hasattr(connection, "sync_connection"):
        owner = connection.sync_connection
        # Without a transaction there is no commit event. Beginning one sends nothing, unless a listener does.
        if not owner.in_transaction() and not owner.dispatch.begin:
            owner.begin()
        return _listen(owner, "commit", error)
    return partial(_hook(connection, error).withdraw, error)


def refuse_aborted_commit(connection: Any) -> None:
    """Make psycopg's next commit raise an error if PostgreSQL would silently roll back instead."""
    _installed_hook(connection).checks_status = True


def _listen(owner: Any, name: str, error: Exception) -> Callable[[], None]:
    def refuse(_: object) -> None:
        if name == "commit":  # After a failed commit, a Connection does not send ROLLBACK.
            owner.invalidate()
        raise error

    event = importlib.import_module("sqlalchemy.event")
    event.listen(owner, name, refuse)
    return partial(event.remove, owner, name, refuse)


def _hook(connection: Any, error: Exception) -> "_PsycopgHook":
    hook = _installed_hook(connection)
    hook.errors.append(error)
    return hook


def _installed_hook(connection: Any) -> "_PsycopgHook":
    return vars(connection).get("_exec_command") or _PsycopgHook(connection)


class _PsycopgHook:
    """Replaces two private methods of one connection, at most until its transaction ends.

    psycopg has no commit event, and its `with` blocks end without an error on a closed connection.
    """

    def __init__(self, connection: Any) -> None:
        self.errors: list[Exception] = []
        self.checks_status = False
        self._connection = connection
        # Half of the hook would outlast a rollback, and fail the next transaction.
        if all(private_member("psycopg", connection, name) for name in ("_exec_command", "_commit_gen")):
            connection._exec_command = self
            connection._commit_gen = self._commit

    def __call__(self, command: object, *args: Any, **kwargs: Any) -> Generator[Any, Any, Any]:
        execute = partial(type(self._connection)._exec_command, self._connection)
        if command in (b"COMMIT", b"ROLLBACK"):
            self._remove()
        if command == b"COMMIT" and (error := self._refusal()):
            yield from execute(b"ROLLBACK")
            raise error
        return (yield from execute(command, *args, **kwargs))

    def _commit(self) -> Any:
        if self.errors:  # psycopg's own method sends no COMMIT if no statement has run, which would skip the hook.
            return self(b"COMMIT")
        return type(self._connection)._commit_gen(self._connection)

    def _refusal(self) -> Exception | None:
        if self.errors:
            return self.errors[0]
        if self._connection.pgconn.transaction_status == _LIBPQ_IN_ERROR:
            return HandlerError(_ABORTED, "HANDLER_FAILED", "not_applied")
        return None

    def withdraw(self, error: Exception) -> None:
        self.errors.remove(error)
        if vars(self._connection).get("_exec_command") is not self:  # The work has landed in the next transaction.
            _hook(self._connection, error)
        elif not self.errors and not self.checks_status:
            self._remove()

    def _remove(self) -> None:
        del self._connection._exec_command, self._connection._commit_gen
