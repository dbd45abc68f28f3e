"""Finds the FastAPI dependencies that end after the response, and may still fail to commit then.

It does not import FastAPI.
"""

import inspect
import sys
from collections.abc import Iterable, Iterator, MutableMapping
from typing import Any

_Scope = MutableMapping[str, Any]

_MAX_LAYERS = 100  # of middleware; an application's attributes may form a cycle


class LateDependencies:
    """The `yield` dependencies of one request that have no `scope`."""

    def __init__(self, app: object, scope: _Scope) -> None:
        self._scope = scope
        self._expected_route = _match_route(app, scope)
        self._names = _late_names(self._expected_route)

    def reject_background_tasks(self) -> None:
        """They run before such a dependency ends, so the response would have to wait for them."""
        if self._names and any(each.background_tasks_param_name for each in _dependants(self._expected_route)):
            raise ValueError(
                f"route {self._expected_route.path} has BackgroundTasks, which would delay its response, because "
                f"it must wait for the yield dependencies that have no scope ({', '.join(self._names)}); "
                'pass scope="function" to Depends, also for the yield dependencies that use them, or scope="request" '
                "if they commit nothing; one that a library passes to Depends must return instead of yielding"
            )

    def exist(self) -> bool:
        """Call it after routing, because an inner middleware may have sent the request elsewhere."""
        route = self._scope.get("route")
        if route is None or route is _original(self._expected_route):
            return bool(self._names)
        inclusions = [each for each in _routes_of(self._scope.get("app")) if _original(each) is route]
        return bool(self._names) or any(_late_names(each) for each in (route, *inclusions))


def _match_route(app: object, scope: _Scope) -> Any:
    """Return the FastAPI route that the request is about to reach, or None."""
    if "fastapi" not in sys.modules:
        return None
    for route in _routes_of(_router_behind(app)):
        match, child_scope = route.matches(dict(scope))
        if match.name != "FULL":
            continue
        if hasattr(route, "dependant"):
            return route
        return _match_route(getattr(route, "app", None), {**scope, **child_scope})  # It may be a mount.
    return None


def _router_behind(app: object) -> object:
    routing = sys.modules["starlette.routing"]
    for _ in range(_MAX_LAYERS):
        router = getattr(app, "router", app)
        if app is None or isinstance(router, routing.Router):
            return router
        app = getattr(app, "app", None)
    return None


def _routes_of(router: object) -> Iterable[Any]:
    """Newer versions keep what include_router adds to a route in a separate context."""
    with_contexts = getattr(sys.modules.get("fastapi.routing"), "iter_route_contexts", list)
    routes: Iterable[Any] = with_contexts(getattr(router, "routes", ()))
    return routes


def _original(route: object) -> object:
    return getattr(route, "original_route", route)


def _dependants(route: object) -> Iterator[Any]:
    """Yield the route's handler, and then all of its direct and indirect dependencies."""
    handler = getattr(route, "dependant", None)
    pending = [handler] if handler else []
    while pending:
        dependant = pending.pop()
        yield dependant
        pending.extend(dependant.dependencies)


def _late_names(route: object) -> list[str]:
    provider = getattr(route, "dependency_overrides_provider", None)
    overrides = getattr(provider, "dependency_overrides", {})
    dependencies = list(_dependants(route))[1:]
    # A version of FastAPI without the attribute offers no choice.
    unscoped = [each.call for each in dependencies if getattr(each, "scope", "unsupported") is None]
    calls = [overrides.get(call, call) for call in unscoped]
    return sorted({getattr(call, "__name__", type(call).__name__) for call in calls if _yields(call)})


def _yields(call: object) -> bool:
    candidates = (call, inspect.unwrap(call), type(call).__call__) if callable(call) else ()
    return any(inspect.isgeneratorfunction(each) or inspect.isasyncgenfunction(each) for each in candidates)
