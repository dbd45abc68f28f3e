"""Sessions against scripted nodes. The conformance suite covers them against real ones."""

import asyncio
import pickle
import threading
import time
from types import SimpleNamespace

import httpx
import kvonce
import pytest
from kvonce import _lifetime
from kvonce._store import lock_queue as _lock_queue
from kvonce._store import registrar as _registrar
from kvonce._store import registration as _registration
from support import BUSY, DECIDED, REFUSED, RESET, URLS, Nodes, ok, problem

KEY = "job#00000000000000000007"
CANCELLED = problem(409, "CANCELLED", "not_applied", DECIDED)
DENIED = problem(403, "NOT_ALLOWED", "refused")
REVOKED = problem(401, "UNAUTHENTICATED", "refused")


def applied(**fields):
    ops = [{"number": 1, "deleted": 1, "length": 0} | fields]
    return httpx.Response(200, json={"succeeded": True, "revision": 7, "ops": ops}, headers=DECIDED)


class Registry:
    """Registers clients, and leaves their writes to a script."""

    def __init__(self, *script, ttl_ms=86_400_000):
        self.writes, self.ttl_ms = Nodes(*script), ttl_ms
        self.calls, self.closed = [], threading.Event()

    def __call__(self, request):
        if not request.url.path.startswith("/v1/clients/"):
            return self.writes(request)
        self.calls.append(request.url.path.removeprefix("/v1/clients/"))
        if self.calls[-1] == "close":
            self.closed.set()
        return ok(cluster_id="ab", client_id=str(self.calls.count("register")), ttl_ms=self.ttl_ms, window=2)

    def client(self, kind=kvonce.Client):
        return kind(URLS, transport=httpx.MockTransport(self), timeout=600)

    def sent(self, *names):
        return [tuple(request.url.params.get(name) for name in names) for request in self.writes.requests]


def test_refused_write_is_retried_with_the_latest_acknowledgement():
    async def main():
        refused = asyncio.Event()

        async def slow(request):
            await refused.wait()
            return applied()

        def respond(request):
            if request.url.params["sequence"] == "1":
                return slow(request)
            if request.url.params["first_outstanding"] == "2":
                return applied()
            refused.set()
            return problem(507, "ANSWERS_FULL", "refused")

        registry = Registry(respond)
        async with registry.client(kvonce.AsyncClient) as client:
            session = client.session()
            await asyncio.gather(session.increment("a"), session.increment("b"))
        return registry

    registry = asyncio.run(main())
    assert sorted(set(registry.sent("sequence", "first_outstanding"))) == [("1", "1"), ("2", "1"), ("2", "2")]
    assert registry.calls == ["register", "close"]


def test_abandoned_write_holds_the_window_until_it_is_cancelled():
    async def main():
        sent, may_cancel = asyncio.Event(), asyncio.Event()

        async def hold(request):
            sent.set()
            await may_cancel.wait()
            return problem(409, "CANCELLED", "not_applied", DECIDED)

        registry = Registry(lambda request: hold(request) if request.url.params["sequence"] == "1" else applied())
        async with registry.client(kvonce.AsyncClient) as client:
            session = client.session()
            abandoned = asyncio.create_task(session.increment("k"))
            await sent.wait()
            abandoned.cancel()
            await session.increment("k")
            with pytest.raises(kvonce.UnavailableError, match="outcome not_applied"):
                await session.increment("k", timeout=0.01)
            may_cancel.set()
            await asyncio.gather(*(session.increment("k") for _ in range(5)))
        return registry.sent("sequence", "first_outstanding")

    sent = asyncio.run(main())
    assert sorted(int(sequence) for sequence, _ in sent) == [1, 1, 2, 3, 4, 5, 6, 7]
    assert all(int(sequence) - int(first) < 2 for sequence, first in sent)


def test_only_the_log_decides_that_a_lost_write_was_not_applied():
    registry = Registry(RESET, problem(400, "INVALID_ARGUMENT", "not_applied"))  # without a log index
    with registry.client() as client:
        session = client.session()
        with pytest.raises(kvonce.OutcomeUnknownError) as raised:
            session.increment("k")
        with pytest.raises(kvonce.OutcomeUnknownError):
            session.resolve(raised.value)
        # No cancellation can succeed, so the write must not hold the window.
        with pytest.raises(kvonce.KvonceError, match="INVALID_ARGUMENT"):
            session.increment("k")
    assert ("2", "2") in registry.sent("sequence", "first_outstanding")
    secret = registry.writes.requests[0].headers["Kvonce-Secret"]
    assert secret.encode() not in pickle.dumps(raised.value)
    assert pickle.loads(pickle.dumps(raised.value)).outcome == "unknown"


def test_refused_write_returns_the_result_of_a_copy_that_a_proxy_sent():
    registry = Registry(DENIED, applied())
    with registry.client() as client:
        assert client.session().increment("k") == 1
    assert registry.sent("sequence", "cancel") == [("1", None), ("1", "")]


def test_refused_join_leaves_no_key_without_a_holder():
    registry = Registry(DENIED, applied(number=7, key=KEY, ahead=[]))
    with registry.client() as client:
        assert client.session().lock("job", ttl=60).key == KEY


def test_refused_write_keeps_its_error_once_it_is_cancelled():
    registry = Registry(DENIED, CANCELLED)
    with registry.client() as client, pytest.raises(kvonce.AuthError, match="NOT_ALLOWED, outcome not_applied"):
        client.session().increment("k")
    assert registry.sent("cancel") == [(None,), ("",)]


def test_oversized_write_is_cancelled_without_its_body():
    too_large = problem(413, "REQUEST_TOO_LARGE", "refused")
    registry = Registry(lambda request: too_large if len(request.content) > 1000 else CANCELLED)
    with registry.client() as client, pytest.raises(kvonce.KvonceError, match="TOO_LARGE, outcome not_applied"):
        client.session().put("k", "v" * 1000)
    assert registry.sent("cancel") == [(None,), ("",)]


@pytest.mark.parametrize(("refusal", "raises"), [(BUSY, kvonce.OutcomeUnknownError), (REVOKED, kvonce.AuthError)])
def test_refused_write_is_unknown_until_it_is_cancelled(single_attempt, refusal, raises):
    registry = Registry(refusal)
    with registry.client() as client:
        session = client.session()
        with pytest.raises(raises, match=refusal.json()["code"] + ", outcome unknown") as raised:
            session.increment("k")
        registry.writes.scripts[None] = [applied()]
        assert session.resolve(raised.value).results[0].number == 1


def test_full_window_reports_a_rejected_token_until_it_works_again():
    registry = Registry(REVOKED)
    with registry.client() as client:
        session = client.session()
        for outcome in ("unknown", "unknown", "not_applied", "not_applied"):
            with pytest.raises(kvonce.KvonceError, match=f"UNAUTHENTICATED, outcome {outcome}") as raised:
                session.increment("k", timeout=30)
            assert isinstance(raised.value, kvonce.AuthError)
        registry.writes.scripts[None] = [lambda request: CANCELLED if "cancel" in request.url.params else applied()]
        assert session.increment("k") == 1
    assert registry.sent("sequence", "cancel").count(("3", None)) == 1


@pytest.mark.parametrize(("refusal", "raises"), [(BUSY, kvonce.UnavailableError), (REVOKED, kvonce.AuthError)])
def test_briefly_refused_join_is_undone_and_keeps_the_other_locks(monkeypatch, single_attempt, refusal, raises):
    def respond(request):
        if b"join_lock" in request.content:
            return joined
        deleted.set()
        return applied()

    monkeypatch.setattr(_lock_queue, "_MONITOR_DELAY", 600)
    deleted, joined = threading.Event(), applied(number=7, key=KEY, ahead=[])
    registry = Registry(joined, *[refusal] * 4, respond)
    with registry.client() as client:
        session = client.session()
        held = session.lock("job", ttl=60)
        with pytest.raises(kvonce.KvonceError, match=refusal.json()["code"] + ", outcome not_applied") as raised:
            session.lock("other", ttl=60)
        while not deleted.wait(0.01):
            held.check()
        held.check()
        assert isinstance(raised.value, raises)


def test_join_that_cannot_be_cancelled_ends_its_registration(monkeypatch):
    for module in (_lifetime, _lock_queue, _registrar, _registration):
        monkeypatch.setattr(module, "now", lambda: (0, 0))  # no term lapses
    monkeypatch.setattr(_lock_queue, "_MONITOR_DELAY", 600)
    registry = Registry(applied(number=7, key=KEY, ahead=[]), REVOKED, ttl_ms=500)
    with registry.client() as client:
        session = client.session()
        held = session.lock("job", ttl=60)
        with pytest.raises(kvonce.AuthError):
            session.lock("other", ttl=60)
        assert held.lost.wait(60)


def test_write_that_reached_no_server_needs_no_cancellation(single_attempt):
    registry = Registry(REFUSED)
    with registry.client() as client, pytest.raises(kvonce.UnavailableError, match="outcome not_applied"):
        client.session().increment("k")
    assert registry.sent("cancel") == [(None,)]


@pytest.mark.parametrize("code", ["UNKNOWN_CLIENT", "CLIENT_EXPIRED"])
def test_write_with_an_unknown_outcome_never_moves_to_another_registration(code):
    registry = Registry(problem(410, code, "unknown", DECIDED), applied())
    with registry.client() as client:
        session = client.session()
        with pytest.raises(kvonce.OutcomeUnknownError):
            session.increment("first")
        session.increment("second")
    assert registry.sent("client_id") == [("1",), ("2",)]


def test_keyboard_interrupt_leaves_the_write_to_be_resolved():
    registry = Registry(KeyboardInterrupt(), problem(409, "CANCELLED", "not_applied", DECIDED))
    with registry.client() as client:
        session = client.session()
        with pytest.raises(KeyboardInterrupt) as interrupted:
            session.increment("k")
        with pytest.raises(kvonce.KvonceError, match="CANCELLED, outcome not_applied"):
            session.resolve(interrupted.value)
    assert set(registry.sent("sequence", "cancel")) == {("1", None), ("1", "")}


def test_an_error_that_has_lost_its_write_does_not_resolve_as_not_applied():
    with Registry().client() as client:
        unregistered = kvonce.UnavailableError("timed out", "UNAVAILABLE", "not_applied")
        # A timeout helper may replace the CancelledError that refers to the write.
        for error, outcome in [(TimeoutError(), "unknown"), (unregistered, "not_applied")]:
            with pytest.raises(kvonce.InvalidArgumentError) as raised:
                client.session().resolve(error)
            assert raised.value.outcome == outcome


@pytest.mark.parametrize("jump", [(1, 0), (0, 1)], ids=["process pause", "machine sleep"])
def test_lock_is_lost_before_its_ttl(monkeypatch, jump):
    elapsed = 0
    for module in (_lifetime, _lock_queue, _registrar):
        monkeypatch.setattr(module, "now", lambda: (elapsed * jump[0], elapsed * jump[1]))
    monkeypatch.setattr(_lock_queue, "_MONITOR_DELAY", 600)
    monkeypatch.setattr(_registration, "_RENEWALS_PER_TTL", 0.1)
    registry = Registry(applied(number=7, key=KEY, ahead=[]), ttl_ms=60_000)
    with registry.client() as client:
        lock = client.session().lock("job", ttl=60)
        elapsed = 53.99
        lock.check()
        elapsed = 54
        assert lock.lost.is_set()
        elapsed = 0
        for use in (lock.check, lambda: lock.put("k", "v"), lock.unlock):
            with pytest.raises(kvonce.LockLostError):
                use()
    assert len(registry.writes.requests) == 1


def test_idle_session_closes_its_registration_and_registers_again(monkeypatch):
    monkeypatch.setattr(_registration, "_IDLE", 0)
    monkeypatch.setattr(_registration, "_RENEWALS_PER_TTL", 10**7)
    registry = Registry(applied())
    with registry.client() as client:
        session = client.session()
        session.increment("k")
        assert registry.closed.wait(60)
        lifetime = session.put_ephemeral("k", "v")
        renewals = registry.calls.count("keepalive")
        while registry.calls.count("keepalive") < renewals + 3 and not lifetime.lost.is_set():
            time.sleep(0.001)
        lifetime.check()
    assert lifetime.lost.is_set()
    assert registry.sent("client_id") == [("1",), ("2",)]


def test_async_session_outlives_an_event_loop():
    registry = Registry(applied())
    client = registry.client(kvonce.AsyncClient)
    session = client.session()
    for call in (session.increment("k"), session.increment("k"), client.aclose()):
        asyncio.run(call)
    assert registry.sent("client_id", "sequence") == [("1", "1"), ("1", "2")]
    assert registry.calls == ["register", "close"]


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda session: session.lock(""), "name is empty"),
        (lambda session: session.lock(b"job"), "name must be a str"),
        (lambda session: session.lock("job", ttl=10_000), "from 1 to 60 seconds"),
        (lambda session: session.lock("job", wait=-1), "wait must be"),
        (lambda session: session.txn(), "the transaction is empty"),
        (lambda session: session.resolve(ValueError()), "did not interrupt"),
    ],
)
def test_invalid_arguments_send_nothing(call, message):
    registry = Registry()
    with registry.client() as client, pytest.raises(kvonce.InvalidArgumentError, match=message):
        call(client.session())
    assert registry.calls == []


def test_unlimited_wait_for_a_lock_is_logged_once(monkeypatch, caplog):
    def queue(request):
        if request.url.path == "/v1/watch":
            return BUSY
        if request.url.path == "/v1/txn":
            return applied(number=7, key=KEY, ahead=[ahead])
        keys = {KEY: 7} if "still waiting" in caplog.text else {ahead: 6, KEY: 7}
        entries = [{"key": key, "version": 1, "create_revision": n, "mod_revision": n} for key, n in keys.items()]
        return ok(revision=7, keys=entries)

    ahead = "job#00000000000000000006"
    monkeypatch.setattr(_lock_queue, "_QUIET_WAIT", 0.01)
    monkeypatch.setattr(_lock_queue, "_READS_PER_TTL", 10**6)
    with Registry(queue).client() as client:
        assert client.session().lock("job", ttl=60).key == KEY
    assert caplog.text.count("still waiting for the lock 'job'") == 1


def test_a_registration_that_arrives_late_is_renewed_instead_of_replaced(clock, monkeypatch):
    async def respond(request):
        if request.url.path.endswith("/register"):
            await asyncio.sleep(9.5)
        return registry(request)

    async def main():
        async with kvonce.AsyncClient(URLS, transport=httpx.MockTransport(respond)) as client:
            return await client.session().increment("k")

    for module in (_lifetime, _registrar, _registration):
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=clock.monotonic, time=clock.monotonic))
    registry = Registry(applied(), ttl_ms=10_000)
    assert clock.run(main()) == 1
    assert registry.calls == ["register", "keepalive", "close"]
