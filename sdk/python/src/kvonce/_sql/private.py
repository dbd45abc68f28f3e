"""Checks the private members of database and broker libraries, which any release can remove."""

import importlib
import logging
from contextlib import suppress
from functools import cache
from typing import Any

from .._errors import InvalidArgumentError

_log = logging.getLogger("kvonce")

_SUPPORTED_VERSIONS = {"pika": "1.5", "SQLAlchemy": "2.1"}

# What kvonce cannot do without each member.
_PURPOSES = {
    "_close_state": "ignore closed sessions",
    "_commit_gen": "prevent a commit after a call that was cancelled or not awaited",
    "_connections": "find the sessions that use a Connection",
    "_consumers": "keep the order of messages when a standby worker takes over",
    "_exec_command": "prevent a commit after a call that was cancelled or not awaited",
    "_flushing": "keep the order of events that a listener adds",
    "_num_transactions": "reject an import inside a transaction block",
    "_result": "reject an import on a streaming connection",
    "_sessions": "find the sessions that use a Connection",
    "_trans_context_manager": "leave a commit to a transaction block",
    "_transaction": "keep the order of events that a listener adds",
    "_warn_on_events": "keep the order of events that a listener adds",
    "get_msg": "report a record whose unreadable header blocks its partition",
    "unbuffered_active": "reject an import on a streaming connection",
}

_has_checked_sqlalchemy = False


def private_member(library: str, owner: object, name: str) -> Any:
    """Return a member that a correct program does not need, or warn if an owner other than None lacks it."""
    if owner is not None and not hasattr(owner, name):
        _warn(library, name)
    return getattr(owner, name, None)


def require_members(library: str, owner: object, *names: str) -> None:
    """Reject a library without members that keep a correct program from losing or repeating a write."""
    for name in names:
        if not hasattr(owner, name):
            remedy = f"use {library} {_SUPPORTED_VERSIONS[library]}, or upgrade kvonce"
            text = f"this version of {library} lacks {name}, so kvonce cannot {_PURPOSES[name]}; {remedy}"
            raise InvalidArgumentError(text, "INVALID_OPTION", "not_applied")


def require_sqlalchemy_members() -> None:
    """Inspect a session of our own, because the application's may appear only while its function runs."""
    global _has_checked_sqlalchemy
    if _has_checked_sqlalchemy:
        return
    module = importlib.import_module("sqlalchemy.orm.session")
    require_members("SQLAlchemy", module, "_sessions")
    connection_class = importlib.import_module("sqlalchemy.engine").Connection
    require_members("SQLAlchemy", connection_class, "_trans_context_manager")
    session = module.Session()
    require_members("SQLAlchemy", session, "_flushing", "_trans_context_manager", "_transaction", "_warn_on_events")
    with suppress(Exception):  # The application's listeners may expect a session of its own factory.
        session.begin()
    transaction = session.get_transaction()
    with suppress(Exception):
        session.close()
    require_members("SQLAlchemy", transaction, "_connections")
    _has_checked_sqlalchemy = True


@cache  # once for each member
def _warn(library: str, name: str) -> None:
    text = "this version of %s lacks %s, so kvonce cannot %s; upgrade kvonce, or use a version that it was tested with"
    _log.warning(text, library, name, _PURPOSES[name])
