"""Defers the commit() that existing code calls before its message's key is recorded as done."""

import inspect
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

from .commit_hooks import check_deferred_commit
from .deferred_close import DeferredClose
from .find_sessions import is_in_block
from .write_guard import report_deferred_commit

UNDONE_COMMIT = (
    "consumer %r: an attempt failed after its handler called commit(), which kvonce defers, so those changes "
    "were rolled back too; a retry repeats any external side effect, so send such effects through the outbox"
)


@contextmanager
def deferring_commits(owners: Sequence[Any], on_commit: Callable[[Any], None]) -> Iterator[None]:
    """Make each owner's commit() only flush, because a commit would leave the message uncertain."""
    deferrable = [owner for owner in owners if _can_defer(owner)]
    for owner in deferrable:
        owner.commit = partial(_flush, owner, on_commit)
    try:
        yield
    finally:
        for owner in deferrable:
            del owner.commit


@contextmanager
def committing_afterwards(
    owners: Sequence[Any], closable: Sequence[Any], on_undone: Callable[[], None]
) -> Iterator[None]:
    """Defer the commits of SQLAlchemy's sessions and connections until the block has succeeded.

    The caller may rely on those commits, and send none itself. They run in the order of `owners`.
    The block may close the sessions in `closable` after it has committed them.
    """
    deferred: set[Any] = set()
    closes = {session: DeferredClose(session) for session in closable}

    def record_commit(owner: Any) -> None:
        if owner in closes:
            if owner not in deferred:  # Listeners are costly, so only a session that commits gets them.
                stack.enter_context(closes[owner].installed())
            closes[owner].record_commit()
        deferred.add(owner)

    try:
        with ExitStack() as stack, deferring_commits(owners, record_commit):
            yield
        for owner in owners:
            # A begin() block commits at its end, and rejects any statement after an earlier commit.
            if owner in deferred and not is_in_block(owner):
                owner.commit()
    except Exception:
        if deferred:
            on_undone()
        raise


def _can_defer(owner: Any) -> bool:
    if not hasattr(owner, "__dict__"):
        return False
    if not hasattr(owner, "commit"):  # SQLAlchemy 1.4's legacy Connection
        return False
    is_django = hasattr(owner, "in_atomic_block")  # It rejects the commit itself.
    is_replaced = "commit" in vars(owner)  # by a consumer, an outer call or the application
    return not (is_django or is_replaced or inspect.iscoroutinefunction(owner.commit))


def _flush(owner: Any, on_commit: Callable[[Any], None]) -> None:
    """Give a session what a commit would, except for the commit itself."""
    if hasattr(owner, "expire_all"):
        check_deferred_commit(owner)
        owner.flush()
        if owner.expire_on_commit:
            owner.expire_all()
    report_deferred_commit(owner)
    on_commit(owner)
