"""The names under which sessions register. session_fork.py covers a forked child."""

import asyncio
import os
import socket
import sys
from types import SimpleNamespace
from unittest import mock

import httpx
import kvonce
import pytest
from kvonce._store.default_name import default_name
from support import URLS, Nodes, problem


@pytest.mark.parametrize("name", [None, "", "shop"])
def test_session_and_its_locks_are_named(name):
    nodes = Nodes(register=[problem(403, "NOT_ALLOWED", "refused")])
    options = {"transport": httpx.MockTransport(nodes), "timeout": 600}

    async def main():
        async with kvonce.AsyncClient(URLS, **options) as client:
            for call in (kvonce.AsyncSession.increment, kvonce.AsyncSession.lock):
                with pytest.raises(kvonce.AuthError):
                    await call(client.session(name=name), "k")

    asyncio.run(main())
    with kvonce.Client(URLS, **options) as client:
        for call in (kvonce.Session.increment, kvonce.Session.lock):
            with pytest.raises(kvonce.AuthError):
                call(client.session(name=name), "k")
    default = default_name().decode()
    expected = {None: [default, f"{default}(locks)"], "": ["", "locks"], "shop": ["shop", "shop (locks)"]}
    assert [request.url.params["name"] for request in nodes.registry_requests] == expected[name] * 2


@pytest.mark.parametrize(
    ("file", "host", "expected"),
    [
        ("/srv/my shop.py", "web-1.example", "my_shop.py@web-1.example"),
        ("/srv/shop/__main__.py", "a\udcffé", "shop@a_"),
        (None, OSError(), "python@unknown"),
        ("p" * 300, "h" * 300, "p" * 100 + "@" + "h" * 100),
    ],
    ids=["script", "package", "no script or host", "long"],
)
def test_default_name(file, host, expected):
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(sys.modules, "__main__", file and SimpleNamespace(__file__=file))
        patch.setattr(socket, "gethostname", mock.Mock(side_effect=[host]))
        assert default_name().decode() == f"{expected}:{os.getpid()}"
