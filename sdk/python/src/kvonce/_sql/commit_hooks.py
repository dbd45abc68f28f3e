"""Lets the commit hooks of a SQLAlchemy session see the real commit.

SQLAlchemy reports the release of a session's savepoint to its listeners as a commit. A session with
hooks therefore gets only a savepoint on its connection, which it does not know of. The price is
that it cannot restore its objects after a failure without a rollback of its whole transaction.

A hook that precedes the commit may inspect the unflushed objects, and may not be safe to run twice.
kvonce therefore neither runs it nor flushes those objects: it leaves them to the commit, or fails.
Flask-SQLAlchemy adds such a hook if SQLALCHEMY_TRACK_MODIFICATIONS is set.
"""

import importlib
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any
from weakref import WeakSet

from .._errors import HandlerError, invalid
from .find_sessions import has_unflushed_objects, is_in_block, joined_transactions
from .write_guard import refuse

_OWN_COMMIT = (
    "the function called commit() on a session whose class overrides it, but kvonce must defer that commit, so the "
    "override would run too early or not at all; call flush() instead (docs/sql/python.md#commit-hooks)"
)
_COMMIT_HIDES_OBJECTS = (
    "the function called commit(), which kvonce must defer, on a session with commit hooks, and its before_commit "
    "listeners would miss the objects that this call flushes; leave the commit to the caller, or call flush() first "
    "if no listener needs unflushed objects (docs/sql/python.md#commit-hooks)"
)
_FLUSH_HIDES_OBJECTS = (
    "kvonce must flush a session with commit hooks, which would miss its objects; pass that session to once() "
    "before you change anything in its transaction, or call flush() yourself if no hook needs unflushed objects "
    "(docs/sql/python.md#commit-hooks)"
)
_LATE_LISTENER = (
    "the function registered a commit listener, which would run at the release of kvonce's savepoint, before the "
    "commit; register it, or any other commit listener, on the session or its factory before once() "
    "(docs/sql/python.md#commit-hooks)"
)
_MUST_ROLL_BACK = (
    "the transaction cannot be committed, because a function failed in a session with commit hooks, which cannot "
    "undo only that function's changes; roll back before you record the failure, and give each message its own "
    "transaction (docs/sql/python.md#commit-hooks)"
)
_BLOCK_HAS_ENDED = (
    "kvonce has rolled back this session, because it has commit hooks; leave its begin() block, and record the "
    "failure in a new transaction (docs/sql/python.md#commit-hooks)"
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


def hooks_see_unflushed_objects(session: Any) -> bool:
    return _overrides_commit(session) or _has_applications_listener(session.dispatch.before_commit)


def check_deferred_commit(session: Any) -> None:
    """Fail the running call if its function's commit() cannot be deferred without disturbing a hook."""
    if _overrides_commit(session):
        raise refuse(_OWN_COMMIT)
    if _flush_would_hide_objects(session):
        raise refuse(_COMMIT_HIDES_OBJECTS)


def flush_unless_hooked(session: Any) -> None:
    """Flush, but raise an error if that would hide objects from a commit hook."""
    _refuse_failed_transaction(session)
    if _flush_would_hide_objects(session):
        raise invalid(_FLUSH_HIDES_OBJECTS)
    session.flush()


@contextmanager
def refusing_first_listeners(sessions: list[Any]) -> Iterator[None]:
    """Fail the block if it gives a commit listener to one of these sessions, which have savepoints."""
    without_listeners = [session for session in sessions if not _has_commit_listeners(session)]
    yield
    if any(map(_has_commit_listeners, without_listeners)):
        raise refuse(_LATE_LISTENER)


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
            _abandon(session, has_earlier_work, error)
        raise


def _abandon(session: Any, has_earlier_work: bool, error: BaseException) -> None:
    if not has_earlier_work:
        if is_in_block(session):  # SQLAlchemy's error for the block's next statement names no remedy.
            error.add_note(_BLOCK_HAS_ENDED)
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


def _flush_would_hide_objects(session: Any) -> bool:
    return hooks_see_unflushed_objects(session) and has_unflushed_objects(session)


def _overrides_commit(session: Any) -> bool:
    if type(session).commit is not importlib.import_module("sqlalchemy.orm").Session.commit:
        return True
    extension: Any = sys.modules.get("sqlalchemy.ext.asyncio")
    proxy = extension.async_session(session) if hasattr(extension, "async_session") else None
    return proxy is not None and type(proxy).commit is not extension.AsyncSession.commit


def _has_commit_listeners(session: Any) -> bool:
    return _has_applications_listener([*session.dispatch.before_commit, *session.dispatch.after_commit])


def _has_applications_listener(listeners: Iterable[object]) -> bool:
    return not all(map(_is_ours, listeners))


def _is_ours(listener: object) -> bool:
    return str(getattr(listener, "__module__", "")).startswith("kvonce.")
