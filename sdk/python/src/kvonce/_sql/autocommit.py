"""Suspends a driver's autocommit mode."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any

from .session import Session


@asynccontextmanager
async def without_autocommit(session: Session) -> AsyncIterator[None]:
    """Sending BEGIN would not be enough, because after a handler's rollback its statements would commit."""
    switch = None if session._is_django or session._is_sqlalchemy else _autocommit_switch(session._connection)
    if switch:
        await session.resolve(switch(False))
    try:
        yield
    finally:
        if switch:  # A pool may lend the connection to other code.
            with suppress(Exception):
                await session.resolve(switch(True))


def _autocommit_switch(driver: Any) -> Callable[[bool], object] | None:
    """Return a function that sets autocommit, if that is on."""
    if hasattr(driver, "get_autocommit"):  # PyMySQL
        return driver.autocommit if driver.get_autocommit() else None
    if getattr(driver, "autocommit", None) is True:
        return getattr(driver, "set_autocommit", partial(setattr, driver, "autocommit"))
    if hasattr(driver, "total_changes") and driver.isolation_level is None:  # sqlite3
        return lambda on: setattr(driver, "isolation_level", None if on else "IMMEDIATE")
    return None
