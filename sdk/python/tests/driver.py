"""Driver for the conformance suite: `driver.py sync` or `driver.py async`.

sdk/conformance/README.md describes the protocol.
"""

import asyncio
import base64
import inspect
import itertools
import json
import math
import sys
import threading
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor

import kvonce

clients = {}  # also sessions, locks and lifetimes
errors = {}
SESSION_OPS = ("session", "put_ephemeral", "lock", "close", "unlock", "check", "wait_lost", "resolve", "increments")
output_lock = threading.Lock()


def emit(**line):
    with output_lock:
        print(json.dumps(line), flush=True)


def data(value):
    return base64.b64decode(value["base64"]) if isinstance(value, dict) else value


def arguments(fields, *names):
    """Convert the named fields that are present to keyword arguments."""
    converted = {}
    for name in filter(fields.__contains__, names):
        if name.endswith("_ms"):
            converted[name.removesuffix("_ms")] = fields[name] / 1000
        elif name in ("by", "min", "after"):
            converted[name] = int(fields[name])
        else:
            converted[name] = data(fields[name])
    return converted


def comparison(fields):
    key, op = data(fields.get("key")), fields.get("op", "=")
    if "exists" in fields:
        return kvonce.Compare.exists(key, fields["exists"])
    if "value" in fields:
        return kvonce.Compare.value(key, op, data(fields["value"]))
    [target] = fields.keys() - {"key", "op"}
    return getattr(kvonce.Compare, target)(key, op, int(fields[target]))


def operation(fields):
    [(name, operands)] = fields.items()
    key = {} if name in ("delete_range", "put_next") else {"key": None}
    return getattr(kvonce.Op, name)(**key | arguments(operands, *operands))


def transaction(fields):
    then, otherwise = (map(operation, fields.get(name) or []) for name in ("then", "else"))
    compare = map(comparison, fields.get("compare") or [])
    return {"compare": compare, "then": then, "otherwise": otherwise} | arguments(fields, "record_failed")


def batch_item(fields: dict) -> kvonce.BatchItem:
    return kvonce.BatchItem(**arguments(fields, "key", "body"), **transaction(fields["txn"]))


def describe(error: BaseException) -> dict:
    names = ("code", "outcome", "status", "action", "idempotency_key", "stopped", "replayed")
    fields = {name: getattr(error, name) for name in names if getattr(error, name, None) is not None}
    keys = {"key": encode_key(error), "cause_key": encode_key(error.__cause__)}
    return {"message": str(error), **fields, **keys}


def encode_key(holder: object) -> str | None:
    key = getattr(holder, "key", None)
    return key and base64.b64encode(key).decode()


def encode(result):
    match result:
        case kvonce.Receipt():
            return {"result": result.result, "replayed": result.replayed, "txn": encode(result.txn)}
        case kvonce.BatchResult():
            error = result.error and describe(result.error)
            return {"action": result.action, "receipt": encode(result.receipt), "error": error}
        case kvonce.Entry():
            return {
                "key": base64.b64encode(result.key).decode(),
                "value": base64.b64encode(result.value).decode(),
                "version": str(result.version),
                "create_revision": str(result.create_revision),
                "mod_revision": str(result.mod_revision),
                "ttl_ms": result.ttl and round(result.ttl * 1000),
            }
        case kvonce.TxnResult():
            results = [
                {"entry": encode(op.entry), "number": str(op.number), "key": encode_key(op)} for op in result.results
            ]
            return {"succeeded": result.succeeded, "results": results}
        case kvonce.ConsistentListing():
            return {"entries": encode(result.entries), "revision": str(result.revision)}
        case None | bool():
            return result
        case int():
            return str(result)
    return [encode(entry) for entry in result]


def encode_batch(batch):
    events = [
        {"type": e.type, "key": base64.b64encode(e.key).decode(), "revision": str(e.revision), "entry": encode(e.entry)}
        for e in batch.events
    ]
    flags = {name: getattr(batch, name) for name in ("reset", "listing", "more")}
    return {"events": events, "revision": str(batch.revision), **flags}


class Call:
    """One request. Subclasses run it with a blocking or an asyncio client."""

    def __init__(self, request, proceed):
        self.request = request
        self.id = request.get("id")
        self.proceed = proceed
        self.raised = None
        self.cancelled = False

    def invoke(self):
        request, op = self.request, self.request["op"]
        if op == "connect":
            options = arguments(request, "token", "token_file", "timeout_ms", "ca_file")
            clients[request["client"]] = self.client_class(request.get("endpoints"), **options)
            return None
        options = arguments(request, "timeout_ms", "idempotency_key", "ttl_ms", "keep_ttl", "by", "min")
        if op in SESSION_OPS:
            return self.invoke_session(clients[request["client"]], op, options)
        method = getattr(clients[request["client"]], op)
        if op in ("list", "list_consistent"):
            bounds = arguments(request, "prefix", "start", "start_after", "end")
            return method(**options, **bounds, **arguments(request, "keys_only", "reverse"))
        if op == "watch":
            options |= arguments(request, "key", "prefix", "start", "end", "after", "listing", "reset")
            return self.follow(method(**options, **arguments(request, "heartbeat_ms", "progress")))
        if op == "txn":
            return method(**transaction(request), **options)
        if op == "process":
            options |= transaction(request["txn"]) | arguments(request, "body")
            return method(request["consumer"], request["key"], **options)
        if op == "process_batch":
            return method(request["consumer"], map(batch_item, request["items"]), **options)
        if op in ("once", "handle"):
            options |= arguments(request, "lease_ms", "idempotency_window_ms", "rerunnable", "wait_ms")
            options |= arguments(request, "body", "fingerprint", "max_attempts")
            return method(data(request.get("consumer")), data(request.get("key")), self.handle, **options)
        operands = {"put": ["value"], "compare_and_swap": ["expected", "value"]}.get(op, [])
        return method(*(data(request.get(name)) for name in ["key", *operands]), **options)

    def invoke_session(self, target, op, options):
        request = self.request
        if op in ("close", "wait_lost", "increments"):
            return getattr(self, f"session_{op}")(target)
        if op == "resolve":
            return target.resolve(errors[request["target"]], **options)
        return getattr(target, op)(**options, **arguments(request, "key", "name", "value", "wait_ms"))

    def turns(self, taken):
        """Yield once for each increment that one worker makes."""
        while (turn := next(taken)) < self.request.get("count", math.inf):
            last = self.proceed.is_set()
            yield
            if turn == 0:
                emit(id=self.id, event="written")
            if last:
                return

    def start(self, attempt):
        fence, key = str(attempt.fence), attempt.idempotency_key
        more = {"maybe_sent": attempt.maybe_sent, "step_key": attempt.step_key("capture")}
        emit(id=self.id, event="started", idempotency_key=key, fence=fence, attempt=attempt.number, **more)
        return self.request.get("steps") or []

    def step(self, name, attempt):
        if name == "effect":
            emit(id=self.id, event="effect")
        elif name == "check":
            attempt.check()
        elif name == "stage":
            attempt.stage(**transaction(self.request["txn"]))
        elif name == "decline":
            raise kvonce.Declined(self.request["result"])
        elif name == "give_up":
            self.raised = kvonce.GiveUp(self.request["message"], **arguments(self.request, "not_sent"))
            raise self.raised
        elif name == "unstorable":
            self.request["result"] = self.request
        else:
            self.raised = {"raise": RuntimeError, "not_sent": kvonce.NotSent}[name](self.request.get("message", ""))
            raise self.raised

    def nested(self):
        return type(self)(self.request["nested"], self.proceed)

    def succeed(self, result):
        if "as" in self.request:
            clients[self.request["as"]] = result
            holder = {"key": result.key, "token": str(result.token)} if self.request["op"] == "lock" else None
            emit(id=self.id, result=holder)
            return
        emit(id=self.id, result=result if self.request["op"] == "once" else encode(result))

    def fail(self, error):
        errors[self.id] = error
        emit(id=self.id, error={"kind": self.kind(error), **describe(error)})

    def kind(self, error):
        if error is self.raised:
            return "handler"
        if isinstance(error, kvonce.Declined):
            return "declined"
        if self.cancelled and isinstance(error, asyncio.CancelledError):
            return "cancelled"
        if isinstance(error, kvonce.KvonceError):
            return "kvonce"
        return "argument" if isinstance(error, TypeError | ValueError) else "other"


class SyncCall(Call):
    client_class = kvonce.Client

    def run(self):
        try:
            self.succeed(self.invoke())
        except Exception as error:
            self.fail(error)

    def session_close(self, session):
        session.close()

    def session_wait_lost(self, lifetime):
        lifetime.lost.wait()

    def session_increments(self, writer):
        def work(_):
            return [writer.increment(self.request["key"]) for _ in self.turns(taken)]

        taken, workers = itertools.count(), self.request["workers"]
        with ThreadPoolExecutor(workers) as pool:
            return list(itertools.chain(*pool.map(work, range(workers))))

    def follow(self, watch):
        threading.Thread(target=lambda: self.proceed.wait() and watch.close(), daemon=True).start()
        with watch:
            for batch in watch:
                emit(id=self.id, event="batch", batch=encode_batch(batch))

    def handle(self, attempt):
        for step in self.start(attempt):
            if step == "wait":
                self.proceed.wait()
            elif step == "wait_lost":
                attempt.lost.wait()
                emit(id=self.id, event="lease_lost")
            elif step == "nested":
                try:
                    self.nested().invoke()
                except Exception as error:
                    self.raised = error
                    raise
            else:
                self.step(step, attempt)
        return self.request.get("result")


class AsyncCall(Call):
    client_class = kvonce.AsyncClient

    async def run(self):
        try:
            result = self.invoke()
            if inspect.isasyncgen(result):
                result = [entry async for entry in result]
            self.succeed(await result if inspect.isawaitable(result) else result)
        except (Exception, asyncio.CancelledError) as error:
            self.fail(error)

    def session_close(self, session):
        return session.aclose()

    def session_wait_lost(self, lifetime):
        return lifetime.wait_lost()

    async def session_increments(self, writer):
        async def work():
            return [await writer.increment(self.request["key"]) for _ in self.turns(taken)]

        taken = itertools.count()
        return list(itertools.chain(*await asyncio.gather(*(work() for _ in range(self.request["workers"])))))

    async def follow(self, watch):
        async def close():
            await self.proceed.wait()
            await watch.aclose()

        self.closer = asyncio.create_task(close())
        async with watch:
            async for batch in watch:
                emit(id=self.id, event="batch", batch=encode_batch(batch))

    async def handle(self, attempt):
        for step in self.start(attempt):
            if step == "wait":
                await self.wait(attempt)
            elif step == "wait_lost":
                await self.wait_lost(attempt)
            elif step == "nested":
                try:
                    await self.nested().invoke()
                except Exception as error:
                    self.raised = error
                    raise
            else:
                self.step(step, attempt)
        return self.request.get("result")

    async def wait(self, attempt):
        while not self.proceed.is_set():
            try:
                await self.proceed.wait()
            except asyncio.CancelledError:
                if self.cancelled or not attempt.lost.is_set():
                    raise

    async def wait_lost(self, attempt):
        try:
            await asyncio.Event().wait()
        finally:
            if attempt.lost.is_set():
                emit(id=self.id, event="lease_lost")


def serve_sync():
    proceed = defaultdict(threading.Event)
    for request in map(json.loads, sys.stdin.buffer):
        if request["op"] == "proceed":
            proceed[request["target"]].set()
        else:
            threading.Thread(target=SyncCall(request, proceed[request["id"]]).run, daemon=True).start()


async def serve_async():
    proceed, calls = defaultdict(asyncio.Event), {}
    while line := await asyncio.to_thread(sys.stdin.buffer.readline):
        request = json.loads(line)
        if request["op"] == "proceed":
            proceed[request["target"]].set()
        elif request["op"] == "cancel":
            call, task = calls[request["target"]]
            call.cancelled = True
            task.cancel()
        else:
            call = AsyncCall(request, proceed[request["id"]])
            calls[call.id] = call, asyncio.create_task(call.run())
    for call, _ in calls.values():
        call.cancelled = True  # asyncio.run is about to cancel their tasks


if __name__ == "__main__":
    {"sync": serve_sync, "async": lambda: asyncio.run(serve_async())}[sys.argv[1]]()
