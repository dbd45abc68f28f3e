"""FastAPI dependencies that commit after their `yield`."""

import asyncio
import functools

import pytest
from fastapi import APIRouter, BackgroundTasks, Depends, FastAPI, HTTPException
from fastapi.responses import PlainTextResponse, StreamingResponse
from test_asgi import Server, until


class CommitError(Exception):
    pass


def session():
    yield
    raise CommitError


def healthy_session():
    yield


class Sessions:
    async def __call__(self):
        yield
        raise CommitError


SESSION = Depends(session)


def repository(_=SESSION):
    pass


def pay():
    return "paid"


def shop(dependency, handler=pay):
    app = FastAPI()
    app.post("/charges", dependencies=[dependency])(handler)
    return app


def post(server, path="/charges"):
    return asyncio.run(asyncio.wait_for(server.post(path=path, query_string=b""), 60))


def assert_fails_without_a_response(app, path="/charges"):
    """The server responds with 500 to an exception, provided that nothing has been sent."""
    server = Server(app)
    with pytest.raises(CommitError):
        post(server, path)
    assert (server.nodes.calls(), server.sent) == (["begin", "abandon"], [])
    assert "CommitError" in server.nodes.bodies("abandon")[0]["reason"]


@pytest.mark.parametrize("call", [session, repository, Sessions(), functools.partial(session)])
def test_a_failed_commit_after_the_response_fails_the_request(call):
    assert_fails_without_a_response(shop(Depends(call)))


def test_a_failed_commit_after_a_stream_fails_the_request():
    assert_fails_without_a_response(shop(SESSION, lambda: StreamingResponse(iter(["paid"]))))


def included(app):
    router = APIRouter()
    router.post("/charges")(pay)
    app.include_router(router, prefix="/v1", dependencies=[SESSION])
    return app


def mounted(app):
    app.mount("/v1", shop(SESSION))
    return app


def overridden(app):
    app.post("/v1/charges", dependencies=[Depends(pay)])(pay)
    app.dependency_overrides[pay] = session
    return app


def behind_http_middleware(app):
    app.middleware("http")(lambda request, call_next: call_next(request))
    return included(app)


def behind_a_copy_of_the_scope(app):
    app.add_middleware(lambda app: lambda scope, receive, send: app(dict(scope), receive, send))
    return included(app)


def behind_a_rewritten_path(app):
    async def rewrite(scope, receive, send):
        scope["path"] = "/charges"
        await shop(SESSION)(scope, receive, send)

    return rewrite


@pytest.mark.parametrize(
    "build",
    [included, mounted, overridden, behind_http_middleware, behind_a_copy_of_the_scope, behind_a_rewritten_path],
)
def test_the_dependency_is_found_however_the_application_is_built(build):
    assert_fails_without_a_response(build(FastAPI()), "/v1/charges")


def test_the_response_is_stored_and_sent_after_the_commit():
    def transaction():
        yield
        before_commit.extend([*server.nodes.calls(), *server.sent])

    before_commit = []
    server = Server(shop(Depends(transaction)))
    assert (post(server), server.body()) == (200, b'"paid"')
    assert (before_commit, server.nodes.calls()) == (["begin"], ["begin", "complete"])


def test_the_applications_own_errors_are_sent():
    def decline():
        raise HTTPException(402)

    server = Server(shop(SESSION, decline))
    assert (post(server), server.nodes.calls()) == (402, ["begin", "complete"])

    app = shop(SESSION, lambda: 1 / 0)
    app.exception_handler(Exception)(lambda *_: PlainTextResponse("sorry", 500))
    server = Server(app)
    with pytest.raises(ZeroDivisionError):
        post(server)
    assert (server.body(), server.nodes.calls()) == (b"sorry", ["begin", "abandon"])


def test_a_cancelled_commit_is_not_a_success():
    async def transaction():
        yield
        server.disconnect.set()
        await asyncio.Event().wait()

    server = Server(shop(Depends(transaction)), grace=0.001)
    assert (post(server), server.nodes.calls()) == (504, ["begin", "abandon"])


def notify(tasks: BackgroundTasks):
    tasks.add_task(pytest.fail)


@pytest.mark.parametrize("placement", ["handler", "dependency", "mount"])
def test_background_tasks_that_would_delay_the_response_are_rejected_before_the_handler(placement):
    app = FastAPI(dependencies=[SESSION])
    if placement == "handler":
        app.post("/v1/charges")(notify)
    elif placement == "dependency":
        app.post("/v1/charges", dependencies=[Depends(notify)])(pay)
    else:
        app.mount("/v1", shop(SESSION, notify))
    server = Server(app.build_middleware_stack())
    refusal = r'/charges has BackgroundTasks.*\(session\); pass scope="function".*must return'
    with pytest.raises(ValueError, match=refusal):
        post(server, "/v1/charges")
    assert server.nodes.calls() == []


@pytest.mark.parametrize(
    "dependency",
    [Depends(healthy_session, scope="function"), Depends(healthy_session, scope="request"), Depends(Sessions)],
)
def test_other_routes_respond_before_their_background_tasks(dependency):
    def charge(tasks: BackgroundTasks):
        tasks.add_task(until, server.body)

    app = FastAPI()
    app.put("/charges", dependencies=[SESSION])(notify)
    app.post("/charges", dependencies=[dependency])(charge)
    app.post("/{path:path}", dependencies=[SESSION])(notify)
    server = Server(app)
    assert (post(server), server.nodes.calls()) == (200, ["begin", "complete"])
