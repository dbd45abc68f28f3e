"""The ASGI twin of the service in middlewareservice_test.go."""

import asyncio
import gzip
import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from urllib.parse import parse_qs

import kvonce
import main
import shop
from fastapi import Depends, FastAPI, Request, Response
from fastapi.responses import StreamingResponse
from kvonce.asgi import IdempotencyMiddleware, nothing_done

VARIANTS = {
    "default": {},
    "parser-first": {},
    "legacy": {},
    "twice": {},
    "rerunnable": {"rerunnable": True},
    "brief": {"lease": 2},
    "brief-rerunnable": {"lease": 2, "rerunnable": True},
    "impatient": {"lease": 2, "grace": 0.2},
    "impatient-rerunnable": {"lease": 2, "grace": 0.2, "rerunnable": True},
    "waiting": {"wait": 600},
    "waiting-legacy": {"wait": 600},
    "waiting-custom": {"wait": 600, "key": lambda _, body: json.loads(body).get("id")},
    "formatted": {"format_error": lambda p: {"error": {"code": p.code, "outcome": p.outcome, "status": p.status}}},
    "custom": {"key": lambda _, body: json.loads(body).get("id")},
    "custom-rerunnable": {"rerunnable": True, "key": lambda _, body: json.loads(body).get("id")},
    "fingerprinted": {"fingerprint": lambda _, body: json.loads(body)["type"]},
}

threads = ThreadPoolExecutor(100)  # The tests hold many effects at once.


async def effect(request, suffix=""):
    key = ""
    with suppress(LookupError):
        key = kvonce.current_attempt().idempotency_key
    await asyncio.get_running_loop().run_in_executor(threads, shop.effect, request.headers["x-effect"] + suffix, key)


async def chunks(request, fail):
    yield b"first,"
    await effect(request)
    if fail:
        raise RuntimeError("the handler failed")
    yield b"second"


async def endless():
    yield b"first,"
    await asyncio.Event().wait()


async def transaction(request: Request):
    yield
    match request.headers.get("x-do"):
        case "commit":
            await effect(request, "-commit")
        case "commit fails":
            raise RuntimeError("the commit failed")


async def amount(request):
    if request.headers.get("content-type") == "application/json":
        return (await request.json())["amount"]
    return parse_qs((await request.body()).decode()).get("amount", [""])[0]


async def handle(request: Request):
    action = request.headers.get("x-do", "")
    if action in ("stream", "throw midway"):
        return StreamingResponse(chunks(request, action == "throw midway"))
    await effect(request)
    status, body, headers = int(request.headers.get("x-status", 201)), b"done\xff", {"X-Order": "17"}
    match action:
        case "endless":
            return StreamingResponse(endless())
        case "commit":
            body = request.headers["x-effect"]
        case "parse":
            body = f"amount={await amount(request)}"
        case "throw" | "throw with status":
            raise RuntimeError("the handler failed")
        case "nothing done":
            nothing_done()
        case "large":
            body = b"x" * 1001
        case "gzip" | "br":
            body, headers["Content-Encoding"] = gzip.compress(body), action
    response = Response(b"" if status == 204 else body, status, headers)
    response.headers.append("X-Order", "18")
    response.set_cookie("session", "secret")
    return response


def service(variant):
    app = FastAPI(dependencies=[Depends(transaction, scope="function")])
    app.add_api_route("/{path:path}", handle, methods=["GET", "PUT", "POST", "PATCH"])
    options = {"lease": 60, "wait": 0.02, "max_request": 100_000, "max_response": 1000, "deciding": ["account"]}
    options |= {"refusals": [401], "principal": shop.user_of} | VARIANTS[variant]
    for _ in range(2 if variant == "twice" else 1):
        app.add_middleware(IdempotencyMiddleware, client=main.client, service="orders", **options)

    @app.middleware("http")
    async def outer(request, call_next):
        if variant == "parser-first":
            await request.body()
        response = await call_next(request)
        response.headers["X-Request-Id"] = request.headers.get("x-request-id", "")
        return response

    return app


apps = {variant: service(variant) for variant in VARIANTS}


async def application(scope, receive, send):
    await apps.get(scope["path"].split("/")[1], main.app)(scope, receive, send)
