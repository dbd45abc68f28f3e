"""The side effects that the recipes import. The test's downstream server counts them."""

import asyncio
import os
import urllib.request
from collections.abc import Awaitable, Callable
from pathlib import Path
from types import SimpleNamespace

import kvonce
from kvonce.asgi import ANONYMOUS

_opener = urllib.request.OpenerDirector()  # has no proxy, and does not load the system's CAs
_opener.add_handler(urllib.request.HTTPHandler())


def effect(name: str, key: str = "") -> None:
    _opener.open(f"{os.environ['DOWNSTREAM']}/{name}?pid={os.getpid()}&key={key}").close()


def _refuse(order: str) -> None:
    if order == "declined":
        raise kvonce.Declined("the account is closed")
    if order == "hopeless":
        raise kvonce.GiveUp("no such order", not_sent=True)


def ship(order: str, key: str) -> object:
    effect(order, key)
    _refuse(order)
    if order == "unstorable":
        return object()
    return f"shipped {order}"


def send_invoice(order: str, key: str) -> None:
    effect(order, key)
    _refuse(order)
    if order == "fails-once" and not Path(order).exists():
        Path(order).touch()
        raise ConnectionError("the mail server is down")


async def capture(order: str) -> object:
    await asyncio.to_thread(effect, order)
    _refuse(order)
    if order == "unstorable":
        return object()
    return {"captured": order}


async def fulfill(order: dict, key: str) -> None:
    await asyncio.to_thread(effect, order["id"], key)
    _refuse(order["id"])
    if order["id"] == "fails":
        raise ConnectionError("the warehouse did not respond")


def charge(order: str, key: str) -> dict[str, str]:
    effect(order, key)
    return {"charged": order}


def user_of(scope: dict) -> str:
    """Without the header, the caller is anonymous. An empty header gives an empty principal."""
    user = dict(scope["headers"]).get(b"x-user")
    return ANONYMOUS if user is None else user.decode()


class Authentication:
    def __init__(self, app: Callable[..., Awaitable[None]]) -> None:
        self._app = app

    async def __call__(self, scope: dict, receive: object, send: object) -> None:
        if scope["type"] == "http":
            scope["user"] = SimpleNamespace(id=user_of(scope))
        await self._app(scope, receive, send)


class RateLimiter:
    def __new__(cls, app: object) -> object:
        return app
