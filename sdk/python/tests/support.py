"""Scripted nodes for the unit tests."""

import asyncio
import inspect
import json

import httpx
import kvonce

URLS = ["http://127.0.0.1:1", "http://127.0.0.1:2", "http://127.0.0.1:3"]  # never contacted
CLUSTER_ID = "ab" * 16
DECIDED = {"Kvonce-Index": "9"}


def ok(**fields):
    return httpx.Response(200, json=fields, headers=DECIDED)


def problem(status, code, outcome, headers=None, **fields):
    fields |= {"status": status, "code": code, "outcome": outcome, "detail": f"detail of {code}"}
    return httpx.Response(status, json=fields, headers=headers)


def registered(client_id, ttl_ms=300_000, window=1024):
    return ok(cluster_id=CLUSTER_ID, client_id=client_id, ttl_ms=ttl_ms, window=window)


def granted(lease_ms=600_000, fence=7):
    return ok(status="granted", fence=fence, attempts=1, lease_ms=lease_ms, downstream_key="kvonce-abc")


BUSY = problem(503, "NOT_READY", "refused", retry_after_ms=1000)
REFUSED = httpx.ConnectError("connection refused")
RESET = httpx.ReadError("connection reset")


async def frozen(_):
    await asyncio.Event().wait()


class Nodes:
    """Replies with the next item of a script, and then repeats the last one.

    An item is a response, an exception, or a function of the request that returns one. Each call
    of the inbox and of the registry has its own script, and the registry's are recorded separately.
    """

    def __init__(self, *script, **scripts):
        self.requests, self.registry_requests = [], []
        self.scripts = {
            None: list(script),
            "begin": [granted()],
            "extend": [granted()],
            "complete": [ok(status="processed")],
            "abandon": [ok(status="abandoned")],
            "release": [ok(status="abandoned")],
            "register": [lambda _: registered(str(self.registry_calls().count("register")))],
            "keepalive": [ok()],
        } | scripts

    def __call__(self, request):
        (self.registry_requests if registry_call(request) else self.requests).append(request)
        script = self.scripts[registry_call(request) or inbox_call(request)]
        reply = script.pop(0) if len(script) > 1 else script[0]
        reply = reply(request) if callable(reply) else reply
        if isinstance(reply, BaseException):
            raise reply
        return reply

    def calls(self):
        return [inbox_call(request) for request in self.requests]

    def registry_calls(self):
        return [registry_call(request) for request in self.registry_requests]

    def bodies(self, call):
        return [json.loads(request.content) for request in self.requests if inbox_call(request) == call]

    def client(self, kind=kvonce.Client, **options):
        return kind(URLS, transport=httpx.MockTransport(self), **{"timeout": 600} | options)


def registry_call(request):
    return request.url.path.split("/")[3] if request.url.path.startswith("/v1/clients/") else None


def inbox_call(request):
    return request.url.path.split("/")[3] if request.url.path.startswith("/v1/inbox/") else None


class BlockingAsyncClient:
    """Gives AsyncClient the interface of Client, so that one test covers both."""

    def __init__(self, *args, **options):
        self.client = kvonce.AsyncClient(*args, **options)

    def __getattr__(self, name):
        async def call(*args, **options):
            result = getattr(self.client, {"close": "aclose"}.get(name, name))(*args, **options)
            return [item async for item in result] if inspect.isasyncgen(result) else await result

        return lambda *args, **options: asyncio.run(call(*args, **options))
