"""Detects the uses of Django, FastAPI and Celery in which work can be lost.

It imports none of them.
"""

import functools
import logging
import sys
from contextlib import suppress

_log = logging.getLogger("kvonce")

_MAX_LAYERS = 100  # of middleware; an application's attributes may form a cycle


def release_django_connections() -> None:
    """Do what Django does after a request, or each thread would keep a connection, even a broken one."""
    if django := sys.modules.get("django.db"):
        with suppress(Exception):
            for connection in django.connections.all():
                if not connection.in_atomic_block:
                    connection.close_if_unusable_or_obsolete()


def warn_of_hard_time_limit() -> None:
    task = getattr(sys.modules.get("celery"), "current_task", None)
    with suppress(Exception):  # A check must not fail the call.
        if task and task.acks_late and task.acks_on_failure_or_timeout:
            hard, soft = task.request.timelimit or (None, None)
            hard = hard or task.time_limit or task.app.conf.task_time_limit
            soft = soft or task.soft_time_limit or task.app.conf.task_soft_time_limit
            if hard and not (soft and soft < hard):
                _warn_of_dropped_task(task.name)


@functools.lru_cache(maxsize=1024)  # once for each task
def _warn_of_dropped_task(name: str) -> None:
    _log.warning("Celery drops the task %r unfinished if it reaches its time_limit; set a lower soft_time_limit", name)


def hides_failed_streams(app: object) -> bool:
    """Report whether the application has an `@app.middleware("http")`, which ends them normally."""
    middleware = getattr(sys.modules.get("starlette.middleware.base"), "BaseHTTPMiddleware", ())
    for _ in range(_MAX_LAYERS):
        if app is None or isinstance(app, middleware):
            return app is not None
        app = getattr(app, "middleware_stack", None) or getattr(app, "app", None)
    return False
