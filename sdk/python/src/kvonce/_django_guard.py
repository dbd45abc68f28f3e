"""Fails an attempt of the cluster's `once` that writes in its caller's Django transaction.

The cluster would keep the result even if that transaction rolled back. This module imports Django
only if the application has.
"""

import asyncio
import importlib
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any, Self

from ._errors import InvalidArgumentError, invalid
from ._sql.write_statement import is_write

_guards: ContextVar[tuple["DjangoGuard", ...]] = ContextVar("kvonce.django", default=())


class DjangoGuard:
    """Watches the connections that were in a transaction when one attempt began."""

    def __init__(self) -> None:
        self._connections: list[Any] = []
        self._rejection: InvalidArgumentError | None = None
        self._is_running = False
        self._search: asyncio.Task[None] | None = None

    @classmethod
    def for_this_thread(cls) -> Self:
        guard = cls()
        if _uses_django():
            guard._watch_transactions()
        return guard

    @classmethod
    async def for_this_task(cls) -> Self:
        """Django runs a coroutine's queries in a thread, whose connections only that thread can see.

        The search only has to be queued there before the function's first query. Waiting for it
        would deadlock if that thread is waiting for this call.
        """
        guard = cls()
        if _uses_django():
            guard._search = asyncio.create_task(guard._watch_transactions_of_query_thread())
            await asyncio.sleep(0)
        return guard

    @contextmanager
    def rejecting_writes(self) -> Iterator[None]:
        """Raise the error of a rejected write, whatever the function has made of it."""
        token = _guards.set((*_guards.get(), self))
        self._is_running = True
        try:
            yield
        except Exception:
            if self._rejection is None:
                raise
        finally:
            self._is_running = False  # Tasks that the function has started inherit the guard.
            _guards.reset(token)
        if self._rejection is not None:
            raise self._rejection

    def watches(self, connection: Any) -> bool:
        return self._is_running and connection in self._connections and not connection.autocommit

    def reject(self, error: InvalidArgumentError) -> None:
        self._rejection = self._rejection or error

    async def _watch_transactions_of_query_thread(self) -> None:
        sync_to_async = importlib.import_module("asgiref.sync").sync_to_async
        with suppress(RuntimeError):  # That thread is unavailable, so the function cannot query either.
            await sync_to_async(self._watch_transactions)()

    def _watch_transactions(self) -> None:
        self._connections = _connections_in_transaction()
        for connection in self._connections:
            # Django's execute_wrapper() removes the last wrapper on exit, so concurrent attempts
            # could remove each other's. This one stays, and does nothing outside an attempt.
            if _check_statement not in connection.execute_wrappers:
                connection.execute_wrappers.insert(0, _check_statement)


def _check_statement(execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: dict[str, Any]) -> Any:
    connection = context["connection"]
    guards = [guard for guard in _guards.get() if guard.watches(connection)]
    if guards and is_write(_text_of(sql, connection), connection.vendor):
        error = invalid(
            f"the function of once() cannot write to the database {connection.alias!r} inside its caller's Django "
            "transaction, because a rollback would not undo the cluster's record; use the SQL inbox "
            "(kvonce.SqlInbox), write after once() returns, or call once() outside atomic() and ATOMIC_REQUESTS"
        )
        for guard in guards:
            guard.reject(error)
        raise error
    return execute(sql, params, many, context)


def _text_of(sql: Any, connection: Any) -> str:
    if hasattr(sql, "as_string"):  # composed with psycopg's module sql
        return str(sql.as_string(connection.connection))
    return sql.decode(errors="replace") if isinstance(sql, bytes) else str(sql)


def _uses_django() -> bool:
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    return "django.db" in sys.modules and getattr(settings, "configured", False)


def _connections_in_transaction() -> list[Any]:
    try:
        connections = sys.modules["django.db"].connections
        in_use = [each for each in connections.all(initialized_only=True) if each.connection is not None]
        # Without autocommit, the function's first query begins a transaction that outlasts it.
        manual = [connections[alias] for alias in connections if not connections.settings[alias]["AUTOCOMMIT"]]
    except Exception:  # Django is older than 4.1, or is still being imported. A check must not fail the call.
        return []
    in_transaction = [each for each in (*in_use, *manual) if not each.autocommit]
    return [each for each in in_transaction if not _is_only_in_test_case(each)]


def _is_only_in_test_case(connection: Any) -> bool:
    """Django allows a durable block inside no other block than TestCase's. This one sends no statement."""
    if not connection.in_atomic_block:
        return False
    atomic = importlib.import_module("django.db.transaction").atomic
    try:
        with atomic(using=connection.alias, savepoint=False, durable=True):
            return True
    except RuntimeError:
        return False
