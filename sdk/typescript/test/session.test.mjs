// Sessions against scripted nodes. The conformance suite covers them against real ones.

import assert from "node:assert/strict";
import { mock } from "node:test";

import { InvalidArgumentError, LockLostError, OutcomeUnknownError } from "kvonce";

import {
  aborted,
  after,
  connectionRefused,
  connectionReset,
  failure,
  fakeClient,
  frozen,
  inTurn,
  json,
  problem,
  sleep,
  text,
  timedTest,
} from "./fake.mjs";

const DECIDED = { "Kvonce-Index": "9" };
const KEY = "job#00000000000000000007";

const applied = (more) => json({ succeeded: true, revision: 7, ops: [{ number: 1, deleted: 1, ...more }] }, DECIDED);
const joined = applied({ number: 7, key: KEY, ahead: [] });
const queue = json({ revision: 7, keys: [{ key: KEY, version: 1, create_revision: 7, mod_revision: 7 }] });
const cancelled = text(409, JSON.stringify({ code: "CANCELLED", outcome: "not_applied" }), DECIDED);
const denied = problem(403, "NOT_ALLOWED", "refused");
const revoked = problem(401, "UNAUTHENTICATED", "refused");
const parameter = (request, name) => new URLSearchParams(request.path.split("?")[1]).get(name);

/** Returns a session whose requests go to the responder that is named after the end of their path. */
function fakeSession(responders) {
  let id = 0;
  const register = () => json({ cluster_id: "ab", client_id: String(++id), ttl_ms: 10_000, window: 2 })();
  const all = { register, keepalive: json({}), close: json({}), watch: frozen, kv: queue, ...responders };
  const route = (request) => /\w+(?=\?)/.exec(request.path)[0];
  const { client, requests } = fakeClient((request) => all[route(request)](request));
  const to = (name) => requests.filter((request) => route(request) === name);
  const sent = (...names) => to("txn").map((request) => names.map((name) => parameter(request, name)).join());
  return { client, session: client.session(), to, sent };
}

timedTest("a refused write is retried with the latest acknowledgement", async () => {
  const txn = (request) => {
    if (parameter(request, "sequence") === "1") return after(100, applied())(request);
    return parameter(request, "first_outstanding") === "2" ? applied()() : problem(507, "ANSWERS_FULL", "refused")();
  };
  const { session, to, sent } = fakeSession({ txn });
  await Promise.all([session.increment("a"), session.increment("b")]);
  assert.deepEqual([...new Set(sent("sequence", "first_outstanding"))], ["1,1", "2,1", "2,2"]);
  assert.equal(to("register").length, 1);
});

timedTest("an abandoned write holds the window until it is cancelled", async () => {
  const { session, sent } = fakeSession({ txn: inTurn(frozen, after(1000, cancelled), applied()) });
  assert.equal((await failure(session.increment("k", { timeoutMs: 100 }))).outcome, "unknown");
  await session.increment("k");
  assert.equal((await failure(session.increment("k", { timeoutMs: 100 }))).code, "WINDOW_FULL");
  const caller = new AbortController();
  const queued = failure(session.increment("k", { signal: caller.signal }));
  await sleep(100);
  caller.abort();
  assert.equal((await queued).outcome, "not_applied");
  await Promise.all([1, 2, 3].map(() => session.increment("k")));
  assert.deepEqual(sent("sequence"), ["1", "1", "2", "3", "4", "5"]);
  assert.deepEqual(sent("first_outstanding").slice(0, 5), ["1", "1", "1", "3", "3"]);
});

timedTest("only the log decides that a lost write was not applied", async () => {
  const releasedNode = problem(400, "INVALID_ARGUMENT", "not_applied");
  const { session, sent } = fakeSession({ txn: inTurn(connectionReset, releasedNode) });
  const error = await failure(session.increment("k"));
  assert.ok(error instanceof OutcomeUnknownError);
  assert.ok((await failure(session.resolve(new Error("wrapped", { cause: error })))) instanceof OutcomeUnknownError);
  // No cancellation can succeed, so the write must not hold the window.
  assert.equal((await failure(session.increment("k"))).code, "INVALID_ARGUMENT");
  assert.equal(sent("sequence", "first_outstanding").at(-1), "2,2");
});

timedTest("a refused write returns the result of a copy that a proxy sent", async () => {
  const { session, to } = fakeSession({ txn: inTurn(denied, applied()) });
  assert.equal(await session.increment("k"), 1n);
  assert.equal(parameter(to("txn")[1], "cancel"), "");
});

timedTest("a refused join leaves no key without a holder", async () => {
  const { session } = fakeSession({ txn: inTurn(denied, joined) });
  const lock = await session.lock("job");
  assert.equal(lock.key, KEY);
  await lock.unlock();
});

timedTest("a refused write keeps its error once it is cancelled", async () => {
  const { session, to } = fakeSession({ txn: inTurn(denied, cancelled) });
  await assert.rejects(session.increment("k"), { name: "AuthError", code: "NOT_ALLOWED", outcome: "not_applied" });
  assert.equal(parameter(to("txn")[1], "cancel"), "");
});

timedTest("an oversized write is cancelled without its body", async () => {
  const tooLarge = problem(413, "REQUEST_TOO_LARGE", "refused");
  const { session, to } = fakeSession({ txn: ({ body }) => (body.length > 1000 ? tooLarge : cancelled)() });
  await assert.rejects(session.put("k", "v".repeat(1000)), { code: "REQUEST_TOO_LARGE", outcome: "not_applied" });
  assert.equal(parameter(to("txn")[1], "cancel"), "");
});

for (const [code, status] of Object.entries({ NOT_READY: 503, UNAUTHENTICATED: 401 })) {
  timedTest(`a write that is refused with ${code} is unknown until it is cancelled`, async () => {
    let respond = problem(status, code, "refused");
    const { session } = fakeSession({ txn: () => respond() });
    const error = await failure(session.increment("k"));
    const name = status === 401 ? "AuthError" : "OutcomeUnknownError";
    assert.deepEqual([error.name, error.code, error.outcome], [name, code, "unknown"]);
    respond = applied();
    assert.equal((await session.resolve(error)).results[0].number, 1n);
  });

  timedTest(`a join that is briefly refused with ${code} is undone, and keeps the other locks`, async () => {
    let respond = joined;
    const { session, to } = fakeSession({ txn: () => respond() });
    const held = await session.lock("job");
    respond = problem(status, code, "refused");
    const error = await failure(session.lock("other", { timeoutMs: 100 }));
    await sleep(5000);
    respond = joined;
    await sleep(20_000);
    held.check();
    assert.ok(to("txn").some(({ body }) => body.includes("delete")));
    const name = status === 401 ? "AuthError" : "UnavailableError";
    assert.deepEqual([error.name, error.code, error.outcome], [name, code, "not_applied"]);
    await held.unlock();
  });
}

timedTest("a join that cannot be cancelled ends its registration after one TTL", async (clock) => {
  const { session } = fakeSession({ txn: inTurn(joined, revoked) });
  const held = await session.lock("job");
  await failure(session.lock("other"));
  await aborted(held.signal);
  assert.equal(Math.round(clock.now / 1000), 10);
});

timedTest("a full window reports a rejected token until it works again", async (clock) => {
  let txn = revoked;
  const { session } = fakeSession({ txn: (request) => txn(request) });
  const errors = await Promise.all([1, 2, 3].map(() => failure(session.increment("k"))));
  const since = clock.now;
  errors.push(await failure(session.increment("k")));
  assert.deepEqual(
    errors.map(({ name, code, outcome }) => [name, code, outcome]),
    ["unknown", "unknown", "not_applied", "not_applied"].map((outcome) => ["AuthError", "UNAUTHENTICATED", outcome]),
  );
  txn = (request) => (parameter(request, "cancel") === null ? applied() : cancelled)();
  assert.equal(await session.increment("k"), 1n);
  assert.equal(clock.now, since);
});

timedTest("a write that reached no server needs no cancellation", async () => {
  const { session, to } = fakeSession({ txn: connectionRefused });
  await assert.rejects(session.increment("k"), { name: "UnavailableError", outcome: "not_applied" });
  assert.ok(to("txn").every((request) => parameter(request, "cancel") === null));
});

for (const code of ["UNKNOWN_CLIENT", "CLIENT_EXPIRED"]) {
  timedTest(`a write with an unknown outcome never moves to another registration after ${code}`, async () => {
    const gone = text(410, JSON.stringify({ code, outcome: "unknown" }), DECIDED);
    const { session, sent } = fakeSession({ txn: inTurn(gone, applied()) });
    assert.equal((await failure(session.increment("first"))).outcome, "unknown");
    await session.increment("second");
    assert.deepEqual(sent("client_id"), ["1", "2"]);
  });
}

timedTest("a lock is lost before its TTL, counted from when the last renewal was sent", async (clock) => {
  const { session, to } = fakeSession({ txn: joined, keepalive: inTurn(after(900, json({})), connectionRefused) });
  const lock = await session.lock("job");
  await aborted(lock.signal);
  assert.ok(Math.abs(clock.now - to("keepalive")[0].at - 9000) <= 1, `lost at ${clock.now}`);
  assert.ok((await failure(lock.put("k", "v"))) instanceof LockLostError);
  assert.ok((await failure(lock.unlock())) instanceof LockLostError);
  const renewals = to("keepalive").length;
  await sleep(60_000);
  assert.deepEqual([to("keepalive").length, to("txn").length], [renewals, 1]);
});

timedTest("a holder that cannot read its key gives the lock up, and frees it after a margin", async (clock) => {
  const { session, to } = fakeSession({ txn: joined, kv: inTurn(queue, problem(403, "NOT_ALLOWED", "refused")) });
  const lock = await session.lock("job");
  await aborted(lock.signal);
  const lostAt = clock.now;
  assert.equal(lostAt - to("kv")[0].at, 10_000);
  await sleep(5000);
  assert.equal(to("txn")[1].at - lostAt, 1000);
});

timedTest("a lock that cannot be released ends its registration", async () => {
  const { session } = fakeSession({ txn: inTurn(joined, joined, problem(403, "NOT_ALLOWED", "refused")) });
  const [first, second] = [await session.lock("job"), await session.lock("job")];
  await first.unlock();
  assert.throws(() => second.check(), /could not be released/);
});

timedTest("an idle session closes its registration, unless it has ephemeral keys", async () => {
  const { session, to, sent } = fakeSession({ txn: applied() });
  await session.increment("k");
  await sleep(70_000);
  const lifetime = await session.putEphemeral("k", "v");
  await sleep(70_000);
  lifetime.check();
  assert.deepEqual([sent("client_id"), to("close").length], [["1", "2"], 1]);
  await session.close();
  assert.equal(lifetime.signal.reason.code, "EPHEMERAL_LOST");
});

timedTest("closing the client closes its sessions", async () => {
  const { client, session, to } = fakeSession({ txn: inTurn(joined, applied()) });
  const lock = await session.lock("job");
  const lifetime = await client.session().putEphemeral("k", "v");
  await client.close();
  assert.deepEqual([lock.signal.aborted, lifetime.signal.aborted, to("close").length], [true, true, 2]);
  assert.ok((await failure(lock.unlock())) instanceof LockLostError);
  await session.close();
});

timedTest("a closed client still resolves a write", async () => {
  const { client, session } = fakeSession({ txn: inTurn(frozen, applied()) });
  const error = await failure(session.increment("k", { timeoutMs: 100 }));
  await client.close();
  assert.equal((await session.resolve(error)).results[0].number, 1n);
});

timedTest("a write is not sent after its session has closed", async () => {
  const { session, to } = fakeSession({ txn: inTurn(applied(), problem(410, "UNKNOWN_CLIENT", "unknown")) });
  await session.increment("k");
  const [error] = await Promise.all([failure(session.increment("k")), session.close()]);
  assert.deepEqual([error.code, error.outcome, to("txn").length], ["CLIENT_CLOSED", "not_applied", 1]);
});

timedTest("an error that has lost its write does not resolve as not applied", async () => {
  const { session } = fakeSession({ register: connectionRefused });
  assert.equal((await failure(session.resolve(new Error("timed out")))).outcome, "unknown");
  assert.equal((await failure(session.resolve(await failure(session.increment("k"))))).outcome, "not_applied");
});

timedTest("invalid arguments send nothing", async () => {
  const { session, to } = fakeSession({});
  const calls = [
    session.lock(""),
    session.lock("job", { ttlMs: 10 }),
    session.lock("job", { ttlMs: 60_001 }),
    session.lock("job", { wait: 1 }),
    session.increment("k", { idempotencyKey: "order-1" }),
    session.resolve(new Error("other")),
  ];
  for (const error of await Promise.all(calls.map(failure))) assert.ok(error instanceof InvalidArgumentError, error);
  assert.deepEqual(to("register"), []);
});

timedTest("a TTL in seconds is rejected with the cluster's minimum", async () => {
  const minimum = /client_ttl_min_ms \(5000 by default\)/;
  assert.throws(() => fakeClient(frozen).client.session({ ttlMs: 10 }), minimum);
  await assert.rejects(fakeSession({}).session.lock("job", { ttlMs: 10 }), minimum);
});

timedTest("an unlimited wait for a lock causes one warning", async (clock) => {
  const warn = mock.method(process, "emitWarning", () => {});
  const ahead = "job#00000000000000000006";
  const entry = (key, revision) => ({ key, version: 1, create_revision: revision, mod_revision: revision });
  const busy = json({ revision: 7, keys: [entry(ahead, 6), entry(KEY, 7)] });
  const { session } = fakeSession({
    txn: applied({ number: 7, key: KEY, ahead: [ahead] }),
    kv: () => (clock.now < 200_000 ? busy : queue)(),
  });
  await (await session.lock("job")).unlock();
  warn.mock.restore();
  const warnings = warn.mock.calls.map((call) => call.arguments[0]).filter((text) => text.includes("lock"));
  assert.deepEqual(warnings, ['still waiting for the lock "job", which another client holds']);
});

timedTest("a registration that arrives late is renewed instead of replaced", async () => {
  const register = after(9500, json({ cluster_id: "ab", client_id: "1", ttl_ms: 10_000, window: 2 }));
  const { session, to } = fakeSession({ register, txn: applied() });
  assert.equal(await session.increment("k"), 1n);
  assert.equal(to("keepalive").length, 1);
});
