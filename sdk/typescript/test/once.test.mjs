import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { mock } from "node:test";

import { Declined, GiveUp, InProgressError, LeaseLostError, NotSent, RawFingerprint, SqlInbox } from "kvonce";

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
  timedTest,
} from "./fake.mjs";

const grant = (more) =>
  json({ status: "granted", fence: 7, attempts: 1, lease_ms: 3000, downstream_key: "kvonce-1", ...more });
const duplicate = (result) => json({ status: "duplicate", result, action: "ack" });
const processed = json({ status: "processed", result: "", action: "ack" });
const inProgress = problem(409, "IN_PROGRESS", "not_applied", { action: "retry" });
const fenced = problem(409, "FENCED", "not_applied", { action: "retry" });

const mustNotRun = () => assert.fail("the function ran");
const throwing = (error) => () => Promise.reject(error);

/** Returns a client for a fake inbox, and the calls that it gets as [name, body]. */
function fakeInbox(overrides = {}) {
  const abandoned = json({ status: "abandoned" });
  const defaults = { begin: grant(), extend: grant(), complete: processed, abandon: abandoned, release: abandoned };
  const calls = [];
  const { client } = fakeClient((request) => {
    const name = request.path.split("/")[3];
    calls.push([name, JSON.parse(request.body)]);
    return (overrides[name] ?? defaults[name])(request);
  });
  const names = () => calls.map(([name]) => name);
  return { client, once: (fn, options) => client.once("c", "k", fn, options), calls, names };
}

timedTest("the first call and a duplicate return the same stored result", async () => {
  for (const [value, stored] of [
    [undefined, null],
    [{ at: new Date(0), omitted: undefined }, { at: "1970-01-01T00:00:00.000Z" }],
    [
      [5n, 2n ** 63n, 2 ** 63, "\ud800"],
      [5, 2n ** 63n, 2 ** 63, "\ud800"],
    ],
  ]) {
    const { once, calls } = fakeInbox();
    assert.deepEqual(await once(async () => value), stored);
    const { result, result_base64: base64 } = calls.at(-1)[1];
    const begin = duplicate(result ?? Buffer.from(base64, "base64").toString());
    assert.deepEqual(await fakeInbox({ begin }).once(mustNotRun), stored);
  }
});

timedTest("each mode declares its side effect, and ends a failed attempt accordingly", async () => {
  const windowed = { idempotencyWindowMs: 9 };
  for (const [options, error, span, ending] of [
    [{}, new Error("x"), 0, ["abandon", { fence: 7, not_sent: false, reason: "Error: x" }]],
    [{}, new NotSent("x"), 0, ["abandon", { fence: 7, not_sent: true, reason: "NotSent: x" }]],
    [windowed, new Error("x"), 9, ["release", { fence: 7, reason: "Error: x" }]],
    [windowed, new NotSent("x"), 9, ["abandon", { fence: 7, not_sent: true, reason: "NotSent: x" }]],
    [{ rerunnable: true }, new Error("x"), undefined, ["abandon", { fence: 7, not_sent: true, reason: "Error: x" }]],
  ]) {
    const { once, calls } = fakeInbox();
    assert.equal(await failure(once(throwing(error), options)), error);
    assert.deepEqual([calls[0][1].external, calls[0][1].span_ms], [span === undefined ? undefined : true, span]);
    assert.deepEqual(calls.slice(1), [ending]);
  }
});

timedTest("any thrown value is rethrown, and reported as at most 1,024 bytes of UTF-8", async () => {
  for (const [error, reason] of [
    [new Error("€".repeat(400)), "Error: " + "€".repeat(339)],
    [new Error("\ud800"), "Error: \ufffd"],
    [new (class BankError extends Error {})("x"), "BankError: x"],
    [Object.create(null), "unspecified error"],
    [undefined, "undefined"],
  ]) {
    const { client, once, calls } = fakeInbox({ abandon: connectionRefused });
    assert.equal(await failure(once(throwing(error))), error);
    assert.equal(calls[1][1].reason, reason);
    await client.close();
  }
});

timedTest("if the release is rejected, the lease is left to expire", async () => {
  const { once, names } = fakeInbox({ release: problem(501, "UNKNOWN_COMMAND", "not_applied") });
  await assert.rejects(once(throwing(new Error("x")), { idempotencyWindowMs: 9 }), { message: "x" });
  assert.deepEqual(names(), ["begin", "release"]);
});

timedTest("a nested call's action and NotSent do not apply to the outer message", async () => {
  const conflict = problem(422, "CONFLICT", "refused", { action: "dead_letter" });
  for (const [begin, action] of [
    [duplicate(""), "ack"],
    [conflict, "dead_letter"],
  ]) {
    const error = await failure(fakeInbox().once(() => fakeInbox({ begin }).once(mustNotRun)));
    assert.deepEqual([error.name, error.action, error.cause.action], ["HandlerError", "retry", action]);
  }
  const { once, calls } = fakeInbox({ begin: after(1, grant()), abandon: after(1, json({ status: "abandoned" })) });
  const notSent = new NotSent("x");
  assert.equal(await failure(once(() => once(throwing(notSent)))), notSent);
  await failure(once(throwing(notSent)));
  assert.deepEqual(
    calls.filter(([name]) => name === "abandon").map(([, body]) => body.not_sent),
    [true, false, true],
  );
});

timedTest("the lease is renewed while the function runs, through failed renewals", async () => {
  const extend = inTurn(frozen, problem(403, "NOT_ALLOWED", "refused"), grant());
  const { once, names } = fakeInbox({ extend });
  await once(async ({ check }) => {
    await sleep(30_000);
    check();
  });
  const renewals = names().filter((name) => name === "extend").length;
  assert.ok(renewals >= 25 && renewals <= 35, `${renewals} renewals`);
});

timedTest("a lease longer than the longest timer is not renewed early", async () => {
  const { once, names } = fakeInbox({ begin: grant({ lease_ms: 30 * 86_400_000 }) });
  await once(() => sleep(86_400_000));
  assert.deepEqual(names(), ["begin", "complete"]);
});

timedTest("loss is signalled when the lease ends, counted from the request, or when fenced", async (clock) => {
  for (const [extend, code, lostAfterMs] of [
    [frozen, "LEASE_OVER", 3000],
    [problem(409, "NOT_EXTENDED", "not_applied"), "LEASE_OVER", 3000],
    [json({ status: "future" }), "LEASE_OVER", 3000],
    [fenced, "FENCED", 1000],
  ]) {
    const start = clock.now;
    const { once, names } = fakeInbox({ begin: after(500, grant()), extend });
    const waitForLoss = ({ signal }) => aborted(signal).then(() => [signal.reason.code, clock.now - start]);
    assert.deepEqual(await once(waitForLoss), [code, lostAfterMs]);
    assert.equal(names().at(-1), "complete");
  }
});

timedTest("check throws right after a pause, before any timer has run", async (clock) => {
  const paused = fakeInbox().once(({ check }) => {
    assert.doesNotThrow(check);
    clock.now += 3000;
    check();
  });
  await assert.rejects(paused, LeaseLostError);
});

timedTest("a grant that arrives expired is given back, and never starts the function", async () => {
  const late = after(200, grant({ lease_ms: 100 }));
  const { once, calls } = fakeInbox({ begin: inTurn(late, grant({ fence: 8 })) });
  assert.equal(await once(({ fence }) => fence), 8);
  assert.deepEqual(calls[1], ["abandon", { fence: 7, not_sent: true }]);
  await assert.rejects(fakeInbox({ begin: late }).once(mustNotRun), { code: "LEASE_OVER", outcome: "not_applied" });
});

timedTest("an unanswered begin is retried within its lease", async (clock) => {
  const start = clock.now;
  const { once, calls } = fakeInbox({ begin: inTurn(frozen, grant()) });
  assert.ok((await once(() => clock.now - start, { leaseMs: 1500 })) < 1500);
  assert.deepEqual(calls[1], calls[0]);
});

timedTest("a grant that arrives after begin was retried is still given back", async () => {
  const uncertain = problem(409, "UNCERTAIN", "unknown");
  const begin = inTurn(after(4000, grant()), after(4000, uncertain), grant({ fence: 8 }));
  const { once, names } = fakeInbox({ begin });
  assert.equal(await once(({ fence }) => fence), 8);
  assert.deepEqual(names(), ["begin", "begin", "abandon", "begin", "complete"]);
});

timedTest("a fingerprint, or a body too large to send, is hashed", async () => {
  const large = "x".repeat((1 << 20) + 1);
  const sha256 = (data) => createHash("sha256").update(data).digest("hex");
  for (const [options, body, fingerprint] of [
    [{ body: "b" }, "b", undefined],
    [{ body: "b", fingerprint: "f" }, "b", sha256("f")],
    [{ body: "b", fingerprint: new RawFingerprint("f") }, "b", "66"],
    [{ body: large }, undefined, sha256(large)],
    [{ body: large, fingerprint: "f" }, undefined, sha256("f")],
  ]) {
    const { once, calls } = fakeInbox();
    await once(() => null, options);
    assert.deepEqual([calls[0][1].body, calls[0][1].fingerprint], [body, fingerprint]);
  }
});

timedTest("aborting begin gives back the grant that it may have acquired", async () => {
  const controller = new AbortController();
  setTimeout(() => controller.abort(), 10);
  const { once, calls } = fakeInbox({ begin: inTurn(frozen, grant()) });
  await assert.rejects(once(mustNotRun, { signal: controller.signal }), { name: "AbortError", outcome: "not_applied" });
  assert.deepEqual(calls.slice(1), [calls[0], ["abandon", { fence: 7, not_sent: true }]]);
  await assert.rejects(fakeInbox({ begin: connectionReset }).once(mustNotRun), { outcome: "unknown", action: "retry" });
});

timedTest("after an abort, a running function keeps its lease and its result is recorded", async () => {
  const controller = new AbortController();
  const { once, names } = fakeInbox();
  async function finishAnyway({ signal }) {
    controller.abort("shutdown");
    await sleep(1500);
    return signal.reason;
  }
  assert.equal(await once(finishAnyway, { signal: controller.signal }), "shutdown");
  assert.deepEqual(names(), ["begin", "extend", "complete"]);
});

timedTest("a duplicate waits for a concurrent attempt, up to waitMs", async (clock) => {
  assert.equal(await fakeInbox({ begin: inTurn(inProgress, inProgress, duplicate("1")) }).once(mustNotRun), 1);
  for (const waitMs of [0, 2000]) {
    const start = clock.now;
    await assert.rejects(fakeInbox({ begin: inProgress }).once(mustNotRun, { waitMs }), InProgressError);
    assert.ok(Math.abs(clock.now - start - waitMs) <= 1);
  }
});

timedTest("a result that cannot be stored still completes the message", async () => {
  const circular = {};
  circular.self = circular;
  const tooLarge = problem(413, "RESULT_TOO_LARGE", "not_applied");
  const complete = (request) => (request.body.length > 1000 ? tooLarge : processed)();
  for (const value of [circular, new Map(), [NaN], { f() {} }, Symbol(), "x".repeat(2000), "x".repeat(5 << 20)]) {
    const { once, calls } = fakeInbox({ complete });
    const expected = { name: "ResultUnavailableError", outcome: "applied", action: "ack" };
    await assert.rejects(once(async () => value), expected);
    assert.deepEqual(calls.at(-1), ["complete", { fence: 7 }]);
  }
});

timedTest("a duplicate without a usable result is an error to acknowledge", async () => {
  for (const [begin, code] of [
    [json({ status: "duplicate_result_gone", result: "" }), "ANSWER_GONE"],
    [duplicate(""), "RESULT_NOT_STORED"],
    [duplicate("charged"), "RESULT_NOT_JSON"],
  ]) {
    await assert.rejects(fakeInbox({ begin }).once(mustNotRun), { code, outcome: "applied", action: "ack" });
  }
});

timedTest("an operator's result need not be JSON", async () => {
  for (const [result, expected] of Object.entries({ "": null, paid: "paid", '{"id": 1}': { id: 1 } })) {
    const begin = json({ status: "duplicate", result, resolved: true });
    assert.deepEqual(await fakeInbox({ begin }).once(mustNotRun), expected);
  }
});

timedTest("an unconfirmed completion has an unknown outcome, and keeps the grant", async () => {
  for (const complete of [connectionRefused, frozen, fenced, json({ status: "future" }), grant()]) {
    const { client, once, names } = fakeInbox({ complete });
    const name = complete === fenced ? "LeaseLostError" : "OutcomeUnknownError";
    await assert.rejects(once(async () => 1), { name, outcome: "unknown", action: "retry" });
    await client.close();
    assert.deepEqual(new Set(names()), new Set(["begin", "complete"]));
  }
});

timedTest("an unknown status is not a success", async () => {
  const { once } = fakeInbox({ begin: json({ status: "future", result: "1", action: "ack" }) });
  await assert.rejects(once(mustNotRun), { code: "UNKNOWN_STATUS", action: "retry" });
});

timedTest("a rerunnable attempt has the downstream key that the cluster derives", async () => {
  const { client } = fakeInbox({ begin: grant({ downstream_key: "" }) });
  const key = await client.once("billing", "k".repeat(200), (attempt) => attempt.idempotencyKey, { rerunnable: true });
  assert.equal(key, "kvonce-28c4d7d2c030893f6b8fec87ad7da941");
});

timedTest("another message's error cannot acknowledge this one by being the reason for an abort", async () => {
  const other = await failure(fakeInbox({ begin: duplicate("") }).once(mustNotRun));
  const controller = new AbortController();
  function abortThenCheck({ check }) {
    controller.abort(other);
    check();
  }
  const error = await failure(fakeInbox().once(abortThenCheck, { signal: controller.signal }));
  assert.deepEqual([other.action, error.name, error.action], ["ack", "HandlerError", "retry"]);
});

timedTest("a result that stands for unfinished work is not acknowledged", async () => {
  async function* work() {
    yield mustNotRun();
  }
  for (const fn of [() => work(), () => [Promise.resolve()], () => ({ receipt: Promise.resolve() })]) {
    const { once, names } = fakeInbox();
    await assert.rejects(once(fn), { name: "TypeError", message: /instead of finishing its work/ });
    assert.deepEqual(names(), ["begin", "abandon"]);
  }
});

timedTest("an Observable, which runs only for a subscriber, is not acknowledged", async () => {
  const observable = { subscribe: mustNotRun, "@@observable": () => observable }; // as in RxJS
  for (const result of [observable, [observable], { receipt: observable }]) {
    const { once, names } = fakeInbox();
    await assert.rejects(once(() => result), { name: "TypeError", message: /lastValueFrom/ });
    assert.deepEqual(names(), ["begin", "abandon"]);
  }
});

timedTest("a result with a method subscribe need not be an Observable", async () => {
  class Customer {
    subscribe() {}
  }
  const { once, names } = fakeInbox();
  await once(() => new Customer());
  assert.deepEqual(names(), ["begin", "complete"]);
});

timedTest("a grant is given back even if other calls fill the queue", async () => {
  const controller = new AbortController();
  const { client, once, names } = fakeInbox({ begin: (request) => (isRepeat(request) ? grant() : frozen)(request) });
  const isRepeat = ({ path }) => path.endsWith("/k") && controller.signal.aborted;
  const call = failure(once(mustNotRun, { signal: controller.signal }));
  const others = Array.from({ length: 100 }, (_, i) => failure(client.once("c", `other${i}`, mustNotRun)));
  await sleep(10);
  controller.abort();
  assert.equal((await call).outcome, "not_applied");
  assert.ok(names().includes("abandon"));
  await Promise.all(others);
});

timedTest("a slow grant is given back although its retry found the message uncertain first", async () => {
  const uncertain = problem(409, "UNCERTAIN", "unknown");
  const { once, names } = fakeInbox({ begin: inTurn(after(4000, grant()), uncertain, grant({ fence: 8 })) });
  assert.equal(await once(({ fence }) => fence), 8);
  assert.deepEqual(names(), ["begin", "begin", "abandon", "begin", "complete"]);
  await assert.rejects(fakeInbox({ begin: inTurn(frozen, uncertain) }).once(mustNotRun), { code: "UNCERTAIN" });
});

timedTest("a late grant starts the function only after it was renewed", async () => {
  async function work({ check, fence }) {
    await sleep(100);
    check();
    return fence;
  }
  for (const [extend, fence] of [
    [after(5, grant()), 7],
    [inTurn(after(50, grant()), grant()), 8],
    [fenced, 8],
  ]) {
    const { once, names } = fakeInbox({ begin: inTurn(after(2990, grant()), grant({ fence: 8 })), extend });
    assert.equal(await once(work), fence);
    assert.equal(names().includes("abandon"), fence === 8);
  }
});

timedTest("a grant that is issued after once has failed is given back in the background", async () => {
  let resumed = false;
  const begin = (request) => (resumed ? grant() : frozen)(request);
  const abandon = inTurn(problem(403, "NOT_ALLOWED", "refused"), json({ status: "abandoned" }));
  const { once, calls, names } = fakeInbox({ begin, abandon });
  await assert.rejects(once(mustNotRun, { timeoutMs: 400 }), { outcome: "unknown", message: /function did not run/ });
  await sleep(20_000);
  resumed = true;
  await sleep(60_000);
  assert.equal(new Set(calls.filter(([name]) => name === "begin").map(([, body]) => body.owner)).size, 1);
  assert.deepEqual(names().slice(-5), ["begin", "abandon", "abandon", "begin", "abandon"]);
  assert.deepEqual(calls.at(-1), ["abandon", { fence: 7, not_sent: true }]);
});

timedTest("background work is limited in number and ends with the lease", async (clock) => {
  const { once, calls } = fakeInbox({ begin: problem(403, "NOT_ALLOWED", "unknown") });
  await Promise.all(Array.from({ length: 101 }, () => failure(once(mustNotRun, { leaseMs: 90_000 }))));
  for (const [afterMs, owners] of [
    [80_000, 100],
    [10_000, 0],
  ]) {
    clock.now += afterMs;
    await sleep(1);
    calls.length = 0;
    await sleep(600);
    assert.equal(new Set(calls.map(([, body]) => body.owner)).size, owners);
  }
});

timedTest("errors of begin say what to do", async () => {
  const { client } = fakeInbox({ begin: problem(409, "UNCERTAIN", "unknown") });
  const message = /kvclient inbox resolve billing 'order 1'/;
  await assert.rejects(client.once("billing", "order 1", mustNotRun), { name: "UncertainError", status: 409, message });
  for (const [detail, message] of [
    ["bad lease_ms", /option leaseMs, which is in milliseconds/],
    ["bad span_ms", /option idempotencyWindowMs, which is in milliseconds/],
  ]) {
    const begin = problem(400, "INVALID_ARGUMENT", "refused", { detail });
    await assert.rejects(fakeInbox({ begin }).once(mustNotRun), { name: "InvalidArgumentError", message });
  }
});

timedTest("a lease in seconds is rejected", async () => {
  await assert.rejects(fakeInbox().once(mustNotRun, { leaseMs: 30 }), { message: /milliseconds.* at least 1000/ });
  assert.equal(await fakeInbox().once(() => 1, { leaseMs: 1000 }), 1);
});

const TXN = { then: [{ increment: { key: "paid" } }] };
const staging = (result) => (attempt) => (attempt.stage(TXN), result);
const dead = json({ status: "dead" });
const until = (time, before, later) => (request) => (performance.now() < time ? before : later)(request);

timedTest("the end of an attempt is recorded after an outage that outlasts the call", async (clock) => {
  for (const [name, fn, reply] of [
    ["complete", staging("paid"), processed],
    ["abandon", throwing(new NotSent("no route")), json({ status: "abandoned" })],
  ]) {
    const recovery = clock.now + 25_000;
    let recorded = 0;
    const respond = until(recovery, frozen, (request) => (recorded++, reply(request)));
    const { once, calls } = fakeInbox({ [name]: respond });
    await failure(once(fn));
    assert.ok(clock.now < recovery);
    await sleep(60_000);
    assert.equal(recorded, 1);
    assert.deepEqual(calls.at(-1), calls[1]);
  }
});

timedTest("close waits for an unconfirmed completion, but only for the timeout", async (clock) => {
  for (const outage of [15_000, Infinity]) {
    let recorded = false;
    const complete = until(clock.now + outage, connectionRefused, (request) => ((recorded = true), processed(request)));
    const { client, once } = fakeInbox({ complete });
    await failure(once(() => 1));
    const start = clock.now;
    await client.close();
    assert.deepEqual([recorded, clock.now - start >= 10_000], outage === Infinity ? [false, true] : [true, false]);
    await assert.rejects(once(mustNotRun), { code: "CLIENT_CLOSED" });
  }
});

timedTest("a shielded function outlives its caller's signal, but not its lease", async () => {
  const caller = new AbortController();
  const options = { shield: true, signal: caller.signal };
  const { once, names } = fakeInbox();
  const survive = async (attempt) => {
    caller.abort();
    await sleep(1500);
    attempt.check();
    return "done";
  };
  assert.equal(await once(survive, options), "done");
  assert.deepEqual(names(), ["begin", "extend", "complete"]);
  const waitForLoss = (attempt) => aborted(attempt.signal).then(attempt.check);
  await assert.rejects(fakeInbox({ extend: fenced }).once(waitForLoss, { shield: true }), LeaseLostError);
});

timedTest("a serializer stores what JSON cannot, and its failure still completes the message", async () => {
  const serializer = { encode: (set) => Uint8Array.from(set), decode: (bytes) => new Set(bytes) };
  const { once, calls } = fakeInbox();
  assert.deepEqual(await once(() => new Set([255]), { serializer }), new Set([255]));
  const begin = json({ ...calls.at(-1)[1], status: "duplicate", fence: undefined });
  assert.deepEqual(await fakeInbox({ begin }).once(mustNotRun, { serializer }), new Set([255]));
  for (const unstorable of [null, new Set()]) {
    await assert.rejects(once(() => unstorable, { serializer }), { code: "RESULT_NOT_STORED", action: "ack" });
    assert.deepEqual(calls.at(-1), ["complete", { fence: 7 }]);
  }
  await assert.rejects(once(mustNotRun, { serializer: JSON }), /encode and decode/);
});

timedTest("a transaction is sent even if the result cannot be stored", async () => {
  const tooLarge = problem(413, "RESULT_TOO_LARGE", "not_applied");
  for (const [result, complete] of [
    [new Map(), processed],
    ["big", inTurn(tooLarge, processed)],
  ]) {
    const { once, calls } = fakeInbox({ complete });
    await assert.rejects(once(staging(result)), { name: "ResultUnavailableError" });
    assert.ok(calls.slice(1).every(([name, { txn }]) => name === "complete" && txn.then.length === 1));
  }
});

timedTest("a transaction that is rejected after an outage fails the attempt", async (clock) => {
  const complete = until(clock.now + 15_000, connectionRefused, problem(409, "BELOW_MIN", "not_applied"));
  const { client, once, calls } = fakeInbox({ complete });
  await assert.rejects(once(staging(1), { rerunnable: true }), { name: "OutcomeUnknownError" });
  await client.close();
  assert.match(calls.at(-1)[1].reason, /BELOW_MIN/);
});

timedTest("a rejected transaction does not rule out a lost attempt", async () => {
  for (const [replies, outcome] of [
    [[problem(409, "BELOW_MIN", "not_applied")], "not_applied"],
    [[connectionReset, problem(409, "BELOW_MIN", "not_applied")], "unknown"],
    [[connectionReset, problem(412, "COMPARE_FAILED", "not_applied")], "unknown"],
    [[connectionReset, problem(409, "DEAD", "not_applied")], "not_applied"],
  ]) {
    await assert.rejects(fakeInbox({ process: inTurn(...replies) }).client.process("c", "k", TXN), { outcome });
  }
});

timedTest("a transaction that would be lost cannot be staged", async () => {
  const attempt = await new Promise((resolve) => void fakeInbox().once(resolve));
  await sleep(1);
  assert.throws(() => attempt.stage(TXN), /has finished/);
  await assert.rejects(fakeInbox().once((a) => [a.stage(TXN), a.stage(TXN)]), /already staged/);
  await assert.rejects(fakeInbox().once((a) => a.stage({ else: TXN.then })), /recordFailed/);
});

timedTest("an abort or a full quota does not count toward the attempt limit", async () => {
  const caller = new AbortController();
  const options = { rerunnable: true, maxAttempts: 1 };
  const { once, calls } = fakeInbox({ complete: problem(507, "KEY_SPACE_FULL", "not_applied") });
  await failure(once((attempt) => (caller.abort(), attempt.check()), { ...options, signal: caller.signal }));
  await assert.rejects(once(staging(1), options), { name: "HandlerError", action: "retry" });
  const uncounted = ["abandon", { fence: 7, not_sent: true }];
  assert.deepEqual([calls[1], calls.at(-1)], [uncounted, uncounted]);
});

timedTest("a message is retried if its dead letter does not fit", async () => {
  const abandon = inTurn(problem(507, "INBOX_FULL", "not_applied"), json({ status: "abandoned" }));
  const { once, calls } = fakeInbox({ abandon });
  await assert.rejects(once(throwing(new GiveUp("bad")), { rerunnable: true }), GiveUp);
  assert.deepEqual(calls.at(-1), ["abandon", { fence: 7, not_sent: true, reason: "GiveUp: bad" }]);
});

timedTest("a nested GiveUp does not dead-letter the outer message", async () => {
  const outer = fakeInbox({ abandon: dead });
  await failure(outer.once(() => fakeInbox().once(throwing(new GiveUp("bad"))), { rerunnable: true }));
  assert.equal(outer.calls.at(-1)[1].give_up, undefined);
});

timedTest("a declined result commits the staged transaction", async () => {
  const { once, calls } = fakeInbox();
  const decline = (attempt) => Promise.reject(staging(new Declined({ status: 402 }))(attempt));
  await assert.rejects(once(decline), { name: "Declined", result: { status: 402 }, replayed: false });
  assert.equal(calls.at(-1)[1].txn.then.length, 1);
});

timedTest("only the cluster decides whether an earlier attempt may have sent", async () => {
  for (const [fields, expected] of [
    [{ attempts: 2, maybe_sent: true }, true],
    [{ attempts: 2 }, false],
  ]) {
    const { once } = fakeInbox({ begin: grant(fields) });
    assert.equal(await once((attempt) => attempt.maybeSent, { idempotencyWindowMs: 3_600_000 }), expected);
  }
});

timedTest("a nested Declined fails the outer attempt", async () => {
  for (const begin of [grant(), duplicate("kvonce-declined:402")]) {
    const { once, calls } = fakeInbox();
    const error = await failure(once((a) => (a.stage(TXN), fakeInbox({ begin }).once(throwing(new Declined(402))))));
    assert.deepEqual([error.name, error.action, error.cause?.result], ["HandlerError", "retry", 402]);
    assert.deepEqual([calls.length, calls[1][0], !!calls[1][1].not_sent], [2, "abandon", false]);
  }
});

/** Runs fn in the SQL inbox, on a database in which every message is new. */
function sqlOnce(fn) {
  // A claim returns its own token, and every check of the schema returns 1.
  const query = async (_, values = []) => ({ rowCount: 1, rows: [{ value: values[4] ?? 1 }] });
  return new SqlInbox("postgres", "c").once({ query }, "k", fn);
}

timedTest("a function of the SQL inbox does not speak for the outer message", async () => {
  for (const error of [new NotSent(), new GiveUp("bad", { notSent: true }), new Declined()]) {
    const { once, calls } = fakeInbox();
    const thrown = await failure(once(() => sqlOnce(throwing(error))));
    assert.equal(error instanceof Declined ? thrown.cause.cause : thrown, error);
    assert.deepEqual([calls[1][0], !!calls[1][1].not_sent], ["abandon", false]);
  }
});

timedTest("a nested Declined cannot acknowledge a message of the SQL inbox", async () => {
  const error = await failure(sqlOnce(() => fakeInbox().once(throwing(new Declined()))));
  assert.deepEqual([error.name, error.cause?.name], ["HandlerError", "Declined"]);
});

timedTest("a serializer cannot produce a decline", async () => {
  const { once, calls } = fakeInbox();
  const serializer = { encode: String, decode: String };
  const expected = { code: "RESULT_NOT_STORED", message: /must not start with kvonce-declined:/ };
  await assert.rejects(once(() => "kvonce-declined:1", { serializer }), expected);
  assert.deepEqual(calls.at(-1), ["complete", { fence: 7 }]);
});

timedTest("an outcome that is never recorded causes one warning", async (clock) => {
  for (const [reply, expected] of [
    [connectionRefused, /^stopped trying to record the outcome of message "k": the client was closed$/],
    [fenced, /^stopped trying .*could not be confirmed.*$/],
    [processed, /^$/],
  ]) {
    const warn = mock.method(process, "emitWarning", () => {});
    const { client, once } = fakeInbox({ complete: until(clock.now + 15_000, connectionRefused, reply) });
    await failure(once(() => 1));
    await client.close();
    warn.mock.restore();
    assert.match(warn.mock.calls.map((call) => call.arguments[0]).join("\n"), expected);
  }
});

timedTest("a function that holds its lease for long is logged once", async () => {
  const warn = mock.method(process, "emitWarning", () => undefined);
  const long = grant({ lease_ms: 600_000 });
  await fakeInbox({ begin: long, extend: long }).client.once("c", "k", () => sleep(700_000));
  warn.mock.restore();
  assert.deepEqual(warn.mock.calls.map((call) => call.arguments[0]), [
    'the function for message "k" is still running after 300 s',
  ]);
});

timedTest("a receipt keeps the comparisons' result after its own has expired", async () => {
  for (const succeeded of [true, false]) {
    const { client } = fakeClient(json({ status: "duplicate_result_gone", txn: { succeeded, ops: [], revision: 9 } }));
    const { txn } = await client.process("c", "k", TXN);
    assert.deepEqual([txn?.succeeded, txn?.results], [succeeded, []]);
  }
});
