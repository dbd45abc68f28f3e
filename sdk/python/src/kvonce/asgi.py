"""Idempotency-Key middleware for ASGI applications, with the rules of Go's client/idempotent."""

import asyncio
import base64
import functools
import hashlib
import inspect
import json
import logging
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from urllib.parse import quote

from ._async_client import AsyncClient
from ._encoding import Data, Duration, Json, dump_json, to_bytes, to_integer, to_seconds
from ._errors import ConflictError, InProgressError, KvonceError, NotSent, ResultUnavailableError, invalid
from ._fingerprint import Digest
from ._frameworks import hides_failed_streams
from ._inbox.grant import Grant
from ._inbox.message import Message, OnceOptions, Policy, PrivateKey
from ._inbox.once import acquire
from ._key_check import UNSET
from ._middleware.buffer import decode_headers
from ._middleware.late_dependencies import LateDependencies
from ._middleware.lease import Supervisor
from ._middleware.request_identity import Request, custom_message_key, placeholder_in
from ._middleware.run import (
    App,
    Claim,
    HandlerFailedError,
    InterruptedHandlerError,
    Receive,
    Run,
    Scope,
    Send,
    nothing_done,
)
from ._middleware.stored_response import gone, record, rejection, replay
from ._middleware.wait import Wait
from ._stored_response import Problem, Response

__all__ = ["ANONYMOUS", "IdempotencyMiddleware", "Problem", "nothing_done"]

# The principal of a public endpoint. Its callers share keys and can receive each other's responses.
ANONYMOUS = "\x00anonymous"

_log = logging.getLogger("kvonce")

_SAFE_METHODS = ("GET", "HEAD", "OPTIONS", "TRACE")
_REFERENCE = b"idempotent: see "  # Go's middleware up to 0.10.0 could store a response under another key
_REPLAYED = ("idempotent-replayed", "true")
_BUFFER_BYTES = 8 << 20  # of a response, unless max_response is larger
_MAX_INLINE_BYTES = 64 << 10  # fingerprinting a larger body would stall the event loop


class IdempotencyMiddleware:
    """Runs each request once, and replays its response to retries.

    The response is buffered until it is stored, and the handler keeps running if the caller
    disconnects or the lease expires. In the handler, `kvonce.current_attempt()` has the key for
    downstream systems.

    Args:
        service: The inbox consumer that all instances of the service share.
        principal: Returns the authenticated caller, directly or as an awaitable. Callers with the
            same principal share keys and can receive each other's responses. It must not be empty,
            so a public endpoint or a webhook returns `ANONYMOUS`.
        applies_to: Selects the paths to deduplicate. It gets the path as the application's routes
            see it, without the root path. Default: all.
        key: Returns the key to use instead of the Idempotency-Key header, such as a webhook's ID.
            With the principal `ANONYMOUS`, a 4xx status other than 402 is then a failure like a 5xx,
            so respond with 200 to an event that you ignore. Verify a signature in an outer
            middleware, or a forged request can claim the key.
        fingerprint: Returns the data that a retry must repeat, instead of the request's content.
        required: The methods that require a key.
        deciding: Headers of your own that a retry must repeat.
        rerunnable: A retry may run the handler again after an exception, a crash, a status of 408,
            425, 429 or 5xx, or a webhook's 4xx.
        lease: How long a crashed instance blocks the retries of its requests.
        wait: How long a retry waits for a running attempt before it gets 409. 0 turns waiting off.
        grace: How long a handler may continue to stream after its caller has disconnected. It is
            then cancelled, as it is when another attempt takes over.
        refusals: Statuses that the application returns only before any side effect, such as 401
            and 403, or 429 from a rate limiter. They have the effect of `nothing_done`.
        max_request: The largest body of a request that has a key, in bytes.
        max_response: The largest body that is stored. The retries of a larger one get 410.
        format_error: Returns the JSON body for one of the middleware's own errors.
    """

    def __init__(
        self,
        app: App,
        *,
        client: AsyncClient,
        service: str,
        principal: Callable[[Scope], str | Awaitable[str]],
        applies_to: Callable[[str], bool] | None = None,
        key: Callable[[Scope, bytes], str | None] | None = None,
        fingerprint: Callable[[Scope, bytes], Data] | None = None,
        required: Iterable[str] = ("POST", "PATCH"),
        deciding: Iterable[str] = (),
        rerunnable: bool = False,
        lease: Duration = 10,
        wait: Duration = 2,
        grace: Duration = 60,
        refusals: Iterable[int] = (),
        max_request: int = 8 << 20,
        max_response: int = 256 << 10,
        format_error: Callable[[Problem], object] | None = None,
    ) -> None:
        if not isinstance(client, AsyncClient):
            raise invalid(f"client must be an AsyncClient, not {type(client).__name__}")
        if not callable(principal):
            raise invalid("principal must be a function that returns the authenticated caller")
        functions = {"applies_to": applies_to, "key": key, "fingerprint": fingerprint, "format_error": format_error}
        for name, function in functions.items():
            if function is not None and (not callable(function) or inspect.iscoroutinefunction(function)):
                raise invalid(f"{name} must be a function that is not async")
        if isinstance(required, str) or isinstance(deciding, str):
            raise invalid("required and deciding must be lists of names, not a str")
        self._app, self._client, self._service, self._principal = app, client, service, principal
        self._key, self._fingerprint, self._format_error = key, fingerprint, format_error
        self._required, self._deciding = [method.upper() for method in required], list(deciding)
        self._max_request = to_integer("max_request", max_request, 1)
        self._max_response = to_integer("max_response", max_response, 1)
        self._applies_to, self._grace = applies_to or (lambda _: True), to_seconds("grace", grace)
        self._wait = to_seconds("wait", wait, allow_zero=True)
        self._refusals = frozenset(to_integer("refusals", status, 100) for status in refusals)
        options = OnceOptions(rerunnable=rerunnable, lease=lease, wait=0, serializer=_Raw())
        self._policy = Policy(client._cluster, service, options)
        self._codec = self._policy.codec(record)
        self._warned: set[str] = set()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http" or scope["method"] in _SAFE_METHODS or not self._applies_to(_route_path(scope)):
            await self._app(scope, receive, send)
            return
        limit = max(self._max_response, _BUFFER_BYTES)
        run = Run(self._app, scope, receive, send, limit, self._accept_refusal, self._grace)
        try:
            if (response := await self._serve(run)) is not None:
                await _respond(send, response)
        except Problem as problem:
            # If the response has already begun, send nothing more, and the server aborts it.
            if not run.buffer.passed_on:
                await _respond(send, self._render(problem))
        finally:
            run.responded.set()
        if run.task:  # It may continue after its response, and its exception belongs to the server.
            await asyncio.wait([run.task])
            if not run.task.cancelled():
                run.task.result()

    async def _serve(self, run: Run) -> Response | None:
        """Return the response, unless the application's own has been sent."""
        request = _parse(run.scope)
        key = "" if self._key else _header_key(request)
        if (key or self._key) and not await run.read_body(request, self._max_request):
            return None
        key = key or self._custom_key(run)
        if key:
            return await self._serve_once(run, request, key)
        if request.method in self._required:
            detail = f"{request.method} requires an Idempotency-Key header so that retries are safe"
            detail = "the request lacks the ID by which this service deduplicates it" if self._key else detail
            raise Problem(400, "IDEMPOTENCY_KEY_REQUIRED", detail, "not_applied")
        await run.pass_through()
        return None

    def _custom_key(self, run: Run) -> str:
        try:
            key = self._key(run.scope, run.body) if self._key else None
        except Exception as error:
            raise _bad_request(f"cannot determine the request's key: {error}") from error
        if key is not None and not isinstance(key, str):
            raise TypeError(f"key must return a str or None, not {type(key).__name__}")
        if key in UNSET:
            raise _bad_request(f"key {key} looks like an unset variable; give each request a unique key")
        return key or ""

    async def _digest(self, run: Run, request: Request) -> Digest:
        def identity() -> bytes:
            return request.identity(run.body, self._deciding, with_method=self._key is not None)

        if self._fingerprint is None:
            data = identity() if len(run.body) <= _MAX_INLINE_BYTES else await asyncio.to_thread(identity)
        else:
            try:
                data = to_bytes("fingerprint", self._fingerprint(run.scope, run.body))
            except Exception as error:
                raise Problem(400, "INVALID_ARGUMENT", f"cannot fingerprint the request: {error}") from error
        return Digest(hashlib.sha256(data).digest())

    async def _identify_caller(self, run: Run) -> str:
        principal = self._principal(run.scope)
        principal = await principal if inspect.isawaitable(principal) else principal
        # A default or a placeholder would let callers see each other's responses.
        remedy = "authenticate before this middleware, and reject anonymous requests there"
        if not isinstance(principal, str):
            raise TypeError(f"principal must return a str, not {type(principal).__name__}; {remedy}")
        if principal == ANONYMOUS:
            return ""
        if not principal:
            remedy += ", or return kvonce.asgi.ANONYMOUS for a public endpoint or a webhook"
            raise ValueError(f"principal returned an empty string; {remedy}")
        placeholder, only = placeholder_in(principal)
        if only:
            raise ValueError(f"principal returned {placeholder!r}, which looks like an unset variable; {remedy}")
        if placeholder:
            text = "a principal of %r contains the placeholder %r; check that the rest identifies the caller"
            self._warn_once(text, placeholder)
        return principal

    def _message_key(self, request: Request, principal: str, key: str) -> PrivateKey:
        build = custom_message_key if self._key else request.message_key
        # The principal may be a credential, such as an API key.
        return PrivateKey(build(principal, key), build(principal and "***", key))

    async def _serve_once(self, run: Run, request: Request, key: str) -> Response | None:
        principal = await self._identify_caller(run)
        run.is_webhook = self._key is not None and not principal
        name = self._message_key(request, principal, key)
        if outer := run.outer_claim(self._service, name):
            await self._serve_nested(run, outer)
            return None
        late_dependencies = LateDependencies(self._app, run.scope)
        late_dependencies.reject_background_tasks()
        run.commits_after_response = late_dependencies.exist
        run.label, run.claim = name.label, Claim(self._service, name, self._policy.rerunnable, self._refusals)
        try:
            stored = await self._handle(run, name, await self._digest(run, request))
        except (KvonceError, InterruptedHandlerError) as error:
            if isinstance(error, KvonceError) and not run.task:
                return self._explain(error)
            if not isinstance(error, ResultUnavailableError):
                _log.warning("cannot store the response to %r: %s", name.label, error)
                # A response that has begun is finished, because a truncated one can look complete.
                if isinstance(error, InterruptedHandlerError) or not run.buffer.passed_on:
                    detail = "the request was executed, but its response may not have been stored"
                    raise Problem(504, "NOT_RECORDED", detail, "unknown", [("retry-after", "1")]) from error
        except HandlerFailedError as error:
            _log.warning("the response to %r was not stored: %s", name.label, error)
        except NotSent:
            pass
        else:
            if not run.task:
                return _replayed(stored, request)
        await run.send_response()
        return None

    async def _serve_nested(self, run: Run, outer: Claim) -> None:
        """The cluster would report the request as in progress, and the outer instance would store that."""
        remedy = "mount it once for each route"
        if outer.rerunnable and not self._policy.rerunnable:
            raise ValueError(f"the middleware is mounted twice, and only the outer instance is rerunnable; {remedy}")
        if outer.refusals - self._refusals and not self._policy.rerunnable:
            nothing_done()
            raise ValueError(f"the middleware is mounted twice, and the outer instance has more refusals; {remedy}")
        self._warn_once("the middleware of %r is mounted twice, so the inner options are ignored; %s", remedy)
        await run.pass_through()

    async def _acquire(self, run: Run, name: PrivateKey, digest: Digest) -> Grant | Json:
        body = run.body if self._key else None  # for the dead letter of a conflict
        wait = Wait(run, self._wait)
        while True:
            try:
                return await self._client._runner.run(acquire(Message(self._policy, name, body, digest)))
            except InProgressError as error:
                if error.stopped or not await wait.pause():
                    raise
            body = None  # The fingerprint has matched.

    async def _handle(self, run: Run, name: PrivateKey, digest: Digest) -> bytes:
        try:
            grant = await self._acquire(run, name, digest)
        except ConflictError:
            if not self._key:  # The caller gets the error, so no operator needs to see the dead letter.
                await self._discard(name, digest)
            raise
        if isinstance(grant, Grant):
            return await self._execute_detached(run, grant)
        stored: bytes = self._codec.replay(grant).result
        if not stored.startswith(_REFERENCE):
            return stored
        target = {field: base64.b64decode(text) for field, text in json.loads(stored.removeprefix(_REFERENCE)).items()}
        return await self._handle(run, PrivateKey(target["Key"], name.label), Digest(target["Fingerprint"]))

    async def _execute_detached(self, run: Run, grant: Grant) -> bytes:
        """Some servers cancel the request's task when its caller disconnects."""
        task = self._client._runner.detach(self._execute(run, grant))
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError:
            task.add_done_callback(functools.partial(_log_unattended_failure, run))
            if run.task and not run.task.done() and not run.buffer.complete:
                self._warn_once(
                    "a request to %r was cancelled, but its handler continues; "
                    "if it should stop sooner, set timeouts on the handler's own calls"
                )
            raise
        return task.result()

    async def _execute(self, run: Run, grant: Grant) -> bytes:
        runner = self._client._runner
        if grant.lease.remaining() == 0:  # other tasks may have blocked the loop before this one started
            await runner.run(grant.give_back())
            raise grant.lease.error()
        try:
            response = await Supervisor(run, runner, grant, self._grace).execute()
            if self._key and response.exceeds(self._max_response):
                response = Response(response.status)  # a webhook provider would take 410 for a failure
            stored = record(response, self._max_response)
        except (Exception, asyncio.CancelledError) as error:
            await runner.run(grant.fail(error))
            raise
        await runner.run(grant.complete(stored, self._codec))
        self._check_response(run)
        return stored

    def _accept_refusal(self, status: int) -> bool:
        """Report whether the status means that the handler did nothing."""
        if status in self._refusals:
            return True
        if status == 429 and not self._policy.rerunnable:
            remedy = "if only a rate limiter returns it, list it in refusals"
            self._warn_once("in %r, status 429 makes a request uncertain; %s", remedy)
        return False

    def _check_response(self, run: Run) -> None:
        if run.started.is_set() and run.buffer.has_declared_length() is None and hides_failed_streams(self._app):
            self._warn_once(
                'in %r, an inner @app.middleware("http") would end a failed stream normally, and that response '
                "would be stored; add IdempotencyMiddleware before any other middleware"
            )

    def _warn_once(self, text: str, *args: object) -> None:
        """Log a warning about the configuration. The first field of the text is the service."""
        if text not in self._warned:
            self._warned.add(text)
            _log.warning(text, self._service, *args)

    async def _discard(self, name: bytes, digest: Digest) -> None:
        message = Message(self._policy, name, None, digest)
        request = message.request("discard", message.content_fields, protected=False)
        with suppress(KvonceError):  # an operator can still discard it
            await self._client._runner.run(self._policy.cluster.call(request, 1))

    def _explain(self, error: KvonceError) -> Response:
        """Return the response, or raise the problem, for a request whose handler did not run."""
        if isinstance(error, ResultUnavailableError):
            if self._key:
                return Response(200, [_REPLAYED])
            raise gone([_REPLAYED])
        if isinstance(error, ConflictError):
            detail = (
                "this key was used for a different request, which may have been applied; "
                "check its outcome before you send this one with a new key"
            )
            raise Problem(422, error.code if self._key else "IDEMPOTENCY_KEY_REUSED", detail)
        problem = rejection(error)
        if problem.status >= 500:
            _log.warning("cannot admit a request for %r: %s", self._service, error)
        raise problem

    def _render(self, problem: Problem) -> Response:
        if self._format_error is None:
            return problem.response()
        headers = [("content-type", "application/json"), *problem.headers]
        return Response(problem.status, headers, dump_json(self._format_error(problem)))


class _Raw:
    def dumps(self, value: bytes, /) -> bytes:
        return value

    def loads(self, data: bytes, /) -> bytes:
        return data


def _log_unattended_failure(run: Run, task: asyncio.Task[bytes]) -> None:
    if not task.cancelled() and (error := task.exception()) and not isinstance(error, NotSent):
        _log.error("request %r failed after the server cancelled it", run.label, exc_info=error)


def _replayed(stored: bytes, request: Request) -> Response:
    try:
        response = replay(stored, request.headers)
    except Problem as problem:
        problem.headers.append(_REPLAYED)
        raise
    return Response(response.status, [*response.headers, _REPLAYED], response.body)


def _route_path(scope: Scope) -> str:
    """Remove the prefix of a proxy or a mount, which only some servers include in the path."""
    path: str = scope["path"]
    rest = path.removeprefix(scope.get("root_path", ""))
    return (rest or "/") if rest[:1] in ("", "/") else path


def _parse(scope: Scope) -> Request:
    path = scope["raw_path"].decode("latin-1").partition("?")[0] if scope.get("raw_path") else quote(scope["path"])
    query = scope.get("query_string", b"").decode("latin-1")
    return Request(scope["method"], path, query, decode_headers(scope["headers"]))


def _header_key(request: Request) -> str:
    try:
        return request.idempotency_key()
    except ValueError as error:
        raise _bad_request(str(error)) from None


def _bad_request(detail: str) -> Problem:
    return Problem(400, "INVALID_ARGUMENT", detail, "not_applied")


async def _respond(send: Send, response: Response) -> None:
    response = response.framed()
    headers = [(name.encode("latin-1"), value.encode("latin-1")) for name, value in response.headers]
    await send({"type": "http.response.start", "status": response.status, "headers": headers})
    await send({"type": "http.response.body", "body": response.body})
