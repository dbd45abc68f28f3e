"""Finds the SQLAlchemy sessions of a connection, and the connections and state of a session.

`require_sqlalchemy_members` has checked the private members that this file reads directly.
"""

import sys
from typing import Any

from .private import private_member


def find_sessions(owner: Any) -> list[Any]:
    """Return the Session that is the owner, or those that use it or are bound to it."""
    if not hasattr(owner, "exec_driver_sql"):
        return [owner() if callable(owner) else owner]  # A scoped_session is a factory.
    # SQLAlchemy has no public way from a Connection to its Session. valuerefs() is safe among threads.
    registry = sys.modules["sqlalchemy.orm.session"]._sessions
    sessions = (reference() for reference in registry.valuerefs())
    found = [session for session in sessions if session is not None and _may_use(session, owner)]
    # A failed flush rolls back at once, so the session that is likely in use gets the innermost savepoint.
    return sorted(found, key=lambda session: session.in_transaction())


def joined_transactions(session: Any) -> dict[Any, Any]:
    """Return the session's connections, each with the transaction or savepoint that it uses there."""
    outermost = session.get_transaction()
    joined = {} if outermost is None else outermost._connections
    return {connection: transaction for connection, transaction, *_ in joined.values()}


def is_flushing(session: Any) -> bool:
    return bool(session._flushing)


def is_in_block(owner: Any) -> bool:
    """Report whether a `with` block, such as that of begin(), controls the owner's transaction."""
    return bool(owner._trans_context_manager)


def has_unflushed_objects(owner: Any) -> bool:
    return any(getattr(owner, name, None) for name in ("new", "dirty", "deleted"))


def _may_use(session: Any, connection: Any) -> bool:
    """The session may belong to another thread, so this must not iterate over its connections."""
    transaction = session.get_transaction()
    if transaction is not None and connection in transaction._connections:
        return True
    is_closed = getattr(private_member("SQLAlchemy", session, "_close_state"), "name", "") == "CLOSED"
    can_begin = getattr(session, "autobegin", True) and not is_closed
    return getattr(session, "bind", None) is connection and (transaction is not None or can_begin)
