"""Keeps a message's function from rolling back SQLAlchemy's whole transaction."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from .._errors import invalid

_NO_ROLLBACK = (
    "fn must not call rollback() and continue, because that would also undo the transaction's earlier work; "
    "raise an exception, or pass a Connection, and let fn create its sessions with bind=connection and "
    'join_transaction_mode="create_savepoint"'
)
_IN_FAILED_TRANSACTION = "25P02"  # PostgreSQL's SQLSTATE
# Several layers of code can roll back after one error. More calls suggest an endless retry loop.
_MAX_ROLLBACKS = 10


@contextmanager
def without_rollback(owners: Sequence[Any]) -> Iterator[None]:
    """Ignore rollback(), after which a commit would succeed without the earlier messages.

    The block then always fails, so that its savepoint undoes its changes. An error in rollback()
    itself would replace the one that the block is about to raise.
    """
    rollbacks = 0

    def record_rollback() -> None:
        nonlocal rollbacks
        rollbacks += 1
        if rollbacks > _MAX_ROLLBACKS:
            raise invalid(_NO_ROLLBACK)

    replaced = [(owner, vars(owner).get("rollback")) for owner in owners]  # Calls can nest.
    for owner in owners:
        owner.rollback = record_rollback
    try:
        yield
    except Exception as error:
        if rollbacks and _demands_rollback(error, owners):
            raise invalid(_NO_ROLLBACK) from error
        raise
    finally:
        for owner, outer in replaced:
            _restore_rollback(owner, outer)
    if rollbacks:
        raise invalid(_NO_ROLLBACK)


def _restore_rollback(owner: Any, outer: object) -> None:
    if outer:
        owner.rollback = outer
    else:
        del owner.rollback


def _demands_rollback(error: Exception, owners: Sequence[Any]) -> bool:
    """Report whether a statement was rejected because an earlier failure has not been rolled back."""
    kind = type(error)
    if kind.__module__ != "sqlalchemy.exc":
        return False
    if kind.__name__ in ("InvalidRequestError", "PendingRollbackError"):  # not subclasses such as NoResultFound
        return any(not getattr(owner, "is_active", True) for owner in owners)  # A failed flush deactivates a session.
    cause = error.__cause__
    return _IN_FAILED_TRANSACTION in (getattr(cause, "sqlstate", None), getattr(cause, "pgcode", None))
