"""Reads the private members of database and broker libraries, which any release can remove."""

import logging
from functools import cache
from typing import Any

_log = logging.getLogger("kvonce")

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
    "_trans_context_manager": "reject an import inside a transaction block, or leave a commit to that block",
    "get_msg": "report a record whose unreadable header blocks its partition",
    "unbuffered_active": "reject an import on a streaming connection",
}


def private_member(library: str, owner: object, name: str) -> Any:
    """Return the member, or None. If an owner other than None lacks it, warn once."""
    if owner is not None and not hasattr(owner, name):
        _warn(library, name)
    return getattr(owner, name, None)


@cache
def _warn(library: str, name: str) -> None:
    text = "this version of %s lacks %s, so kvonce cannot %s; upgrade kvonce, or use a version that it was tested with"
    _log.warning(text, library, name, _PURPOSES[name])
