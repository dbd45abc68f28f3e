"""Detects a SQLAlchemy session whose commit hooks would run at the wrong time inside a call."""

import importlib
from typing import Any

COMMIT_HOOK = (
    "consumer %r: its session has commit hooks, which kvonce's savepoint disturbs: before_commit listeners miss "
    "the flushed objects, after_commit listeners run before the real commit, and an overridden commit() may not "
    "run; pass a Connection for the first and the last, and use the outbox for work after the commit "
    "(docs/sql/python.md#commit-hooks)"
)


def has_commit_hooks(session: Any) -> bool:
    if type(session).commit is not importlib.import_module("sqlalchemy.orm").Session.commit:
        return True
    listeners = [*session.dispatch.before_commit, *session.dispatch.after_commit]
    return not all(map(_is_ours, listeners))


def _is_ours(listener: object) -> bool:
    return str(getattr(listener, "__module__", "")).startswith("kvonce.")
