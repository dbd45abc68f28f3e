"""Lets the commit hooks of a SQLAlchemy session see the real commit.

SQLAlchemy reports the release of a session's savepoint to its listeners as a commit. A session with
hooks therefore gets only a savepoint on its connection, which it does not know of. The price is
that it cannot restore its objects after a failure without a rollback of its whole transaction.
"""

import importlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
from weakref import WeakSet

from .._errors import HandlerError, invalid
from .find_sessions import has_unflushed_objects, joined_transactions
from .write_guard import refuse

_OWN_COMMIT = (
    "the function called commit() on a session whose class overrides it, but kvonce must defer that commit, so the "
    "override would miss the function's objects; call flush() instead, or pass a Connection, and create the "
    'sessions with bind=connection and join_transaction_mode="create_savepoint" (docs/sql/python.md#commit-hooks)'
)
_MUST_ROLL_BACK = (
    "the transaction cannot be committed, because a function failed in a session with commit hooks, which cannot "
    "undo only that function's changes; roll back, and give each message its own transaction "
    "(docs/sql/python.md#commit-hooks)"
)
_ROLLED_BACK = (
    "a flush failed in a session with commit hooks, which has rolled back the whole transaction, including its "
    "earlier work; give each message its own transaction (docs/sql/python.md#commit-hooks)"
)

_failed_transactions: WeakSet[Any] = WeakSet()


def awaits_real_commit(session: Any, connection: Any) -> bool:
    """Report whether the session has hooks that, without kvonce, would run only at the connection's commit."""
    if not (_overrides_commit(session) or _has_commit_listeners(session)):
        return False
    if session.in_nested_transaction():
        return False
    return joined_transactions(session).get(connection) is connection.get_transaction()


def prepare_deferred_commit(session: Any) -> None:
    """Run the hooks that precede a commit's flush."""
    if _overrides_commit(session):
        raise refuse(_OWN_COMMIT)
    if _has_commit_listeners(session):
        session.dispatch.before_commit(session)


def flush_with_hooks(session: Any) -> None:
    """Flush, but first show the objects to the before_commit listeners, which would otherwise miss them."""
    _refuse_failed_transaction(session)
    if _has_commit_listeners(session) and has_unflushed_objects(session):
        session.dispatch.before_commit(session)
    session.flush()


@contextmanager
def abandoning_on_failure(session: Any, has_earlier_work: bool, has_run_function: Callable[[], bool]) -> Iterator[None]:
    """Keep a session without a savepoint of its own from committing the objects of a failed function."""
    transaction = session.get_transaction()
    try:
        yield
    except BaseException as error:
        if session.get_transaction() is not transaction:  # The function has ended it, which the caller reports.
            raise
        if has_earlier_work and not session.is_active and isinstance(error, Exception):
            raise HandlerError(f"{_ROLLED_BACK}: {error}", "HANDLER_FAILED", "unknown") from error
        if has_run_function():
            _abandon(session, has_earlier_work)
        raise


def _abandon(session: Any, has_earlier_work: bool) -> None:
    if not has_earlier_work:
        session.get_transaction().rollback()
        return
    # After a rollback here, the caller's commit would succeed without the earlier messages.
    _failed_transactions.add(session.get_transaction())
    event = importlib.import_module("sqlalchemy.event")
    if not event.contains(session, "before_commit", _refuse_failed_transaction):
        event.listen(session, "before_commit", _refuse_failed_transaction)


def _refuse_failed_transaction(session: Any) -> None:
    if session.get_transaction() in _failed_transactions:
        raise invalid(_MUST_ROLL_BACK)


def _overrides_commit(session: Any) -> bool:
    return type(session).commit is not importlib.import_module("sqlalchemy.orm").Session.commit


def _has_commit_listeners(session: Any) -> bool:
    listeners = [*session.dispatch.before_commit, *session.dispatch.after_commit]
    return not all(map(_is_ours, listeners))


def _is_ours(listener: object) -> bool:
    return str(getattr(listener, "__module__", "")).startswith("kvonce.")
