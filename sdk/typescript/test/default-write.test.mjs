// How a write without an idempotency key ends.

import assert from "node:assert/strict";
import { mock } from "node:test";

import {
  after,
  connectionRefused,
  connectionReset,
  failure,
  frozen,
  inTurn,
  json,
  problem,
  sleep,
  text,
  timedTest,
} from "./fake.mjs";
import { applied, decided, fakeCluster, FROM_LOG, ORDINARY_KEY, RESULT, summary, TICKET } from "./registry.mjs";

mock.method(process, "emitWarning", () => {});

const GETS = { compare: [{ key: "a", exists: true }], then: [{ get: { key: "a" } }], else: [{ get: { key: "b" } }] };

const answersFull = problem(507, "ANSWERS_FULL", "refused");
const cancelled = decided(409, "CANCELLED", "not_applied");
const tombstone = decided(410, "CLIENT_EXPIRED", "applied");
const restored = decided(410, "WRONG_CLUSTER", "unknown");
const wiped = problem(503, "WRONG_CLUSTER", "refused");
const wrongSecret = problem(403, "WRONG_SECRET", "refused");
const reused = decided(422, "SEQUENCE_REUSED", "unknown");
const large = json({ ...RESULT, padding: "é".repeat(2048) }, FROM_LOG);

timedTest("a default write keeps its route, and has a number in place of a key", async () => {
  const { client, to, numbers } = fakeCluster({ numbered: inTurn(applied, text(204, null, FROM_LOG)) });
  await client.increment("k", { by: 2 });
  await client.put("k", "v", { ttlMs: 5 });
  await client.delete("k");
  const sent = to("numbered");
  assert.deepEqual(
    sent.map(({ method, pathname }) => `${method} ${pathname}`),
    ["POST /v1/incr/k", "PUT /v1/kv/k", "DELETE /v1/kv/k"],
  );
  assert.deepEqual([sent[0].query.by, sent[1].query.ttl], ["2", "5ms"]);
  assert.deepEqual(numbers(), ["1.1.1", "1.2.2", "1.3.3"]);
  assert.equal(new Set(sent.map(({ query }) => query.salt)).size, 3);
  assert.ok(sent.every(({ headers }) => headers["Kvonce-Secret"] && !headers["Idempotency-Key"]));
});

timedTest("a write with the caller's key does not register", async () => {
  const { client, kinds } = fakeCluster();
  await client.increment("k", { idempotencyKey: "order-1" });
  await client.txn(GETS, { idempotencyKey: "order-2" });
  assert.deepEqual(kinds(), ["keyed", "keyed"]);
});

timedTest("a success that is not from the log is retried with the same number and salt", async () => {
  const { client, to } = fakeCluster({ numbered: inTurn(json({ value: 5 }), applied) });
  assert.equal(await client.increment("k"), 1n);
  assert.deepEqual(to("numbered")[1].query, to("numbered")[0].query);
});

for (const [name, numbered, nextWrite] of [
  ["an expiry", decided(410, "CLIENT_EXPIRED", "not_applied"), "2.1.1"],
  ["an expiry after a lost attempt", inTurn(connectionReset, decided(410, "CLIENT_EXPIRED", "not_applied")), "2.1.1"],
  ["a full response quota", inTurn(answersFull, cancelled), "1.2.2"],
  ["a restore", inTurn(problem(503, "NOT_READY", "refused"), restored), "2.1.1"],
  ["a wipe", inTurn(connectionRefused, wiped), "2.1.1"],
  ["a wrong secret", wrongSecret, "2.1.1"],
]) {
  timedTest(`after ${name}, a write that never ran uses a key at once`, async (clock) => {
    const { client, respond, to, numbers } = fakeCluster({ numbered });
    assert.equal(await client.increment("k"), 1n);
    assert.equal(clock.now, 1);
    const [{ headers, query }] = to("keyed");
    assert.equal(headers["Idempotency-Key"], to("numbered")[0].query.salt);
    assert.deepEqual([query, headers["Kvonce-Secret"]], [{ by: "1" }, undefined]);
    respond.numbered = applied;
    await client.increment("k");
    assert.equal(numbers().at(-1), nextWrite);
  });
}

timedTest("the cancellation after a full response quota returns an earlier attempt's result", async () => {
  const { client, to } = fakeCluster({ numbered: inTurn(connectionReset, answersFull, connectionReset, applied) });
  assert.equal(await client.increment("k"), 1n);
  assert.deepEqual(to("numbered").map(({ query }) => "cancel" in query), [false, false, true, true]);
  assert.deepEqual(to("keyed"), []);
});

timedTest("a fallback fails as any write with a generated key does", async () => {
  const { client, to } = fakeCluster({ numbered: restored, keyed: frozen });
  const error = await failure(client.increment("k"));
  assert.equal(summary(error), "OutcomeUnknownError UNANSWERED unknown");
  assert.equal(error.idempotencyKey, to("numbered")[0].query.salt);
});

timedTest("a fallback gets only the time that remains", async (clock) => {
  const { client, to } = fakeCluster({ numbered: after(2000, restored), keyed: frozen });
  await failure(client.increment("k"));
  assert.deepEqual([to("keyed")[0].at, clock.now], [2001, 10_001]);
});

timedTest("a fallback is not sent just before its deadline", async () => {
  const { client, to } = fakeCluster({ numbered: after(9500, decided(410, "CLIENT_EXPIRED", "not_applied")) });
  const error = await failure(client.increment("k"));
  assert.equal(summary(error), "UnavailableError UNAVAILABLE not_applied");
  assert.match(error.idempotencyKey, ORDINARY_KEY);
  assert.deepEqual(to("keyed"), []);
});

timedTest("a repeat gives a declined write no second chance", async () => {
  const { client, kinds } = fakeCluster({ numbered: inTurn(decided(409, "BELOW_MIN", "not_applied"), applied) });
  const { idempotencyKey } = await failure(client.increment("k"));
  const repeated = await failure(client.increment("k", { idempotencyKey }));
  assert.deepEqual([repeated.code, repeated.outcome], ["ANSWER_GONE", "not_applied"]);
  assert.deepEqual(kinds(), ["register", "numbered"]);
});

timedTest("an unresolved write keeps only one large response", async () => {
  const { client, numbers } = fakeCluster({ numbered: inTurn(problem(403, "NOT_ALLOWED", "refused"), large) });
  await failure(client.increment("k"));
  for (let i = 0; i < 2; i++) await client.increment("k");
  assert.deepEqual(numbers(), ["1.1.1", "1.2.1", "2.1.1"]);
});

for (const [numbered, expected, key] of [
  [decided(409, "BELOW_MIN", "not_applied"), "KvonceError BELOW_MIN not_applied", TICKET],
  [decided(413, "ANSWER_TOO_LARGE", "not_applied"), "KvonceError ANSWER_TOO_LARGE not_applied", TICKET],
  [connectionRefused, "UnavailableError UNAVAILABLE not_applied", ORDINARY_KEY],
]) {
  timedTest(`${expected} settles the number`, async () => {
    const { client, respond, to, numbers } = fakeCluster({ numbered });
    const error = await failure(client.increment("k"));
    assert.equal(summary(error), expected);
    assert.match(error.idempotencyKey, key);
    respond.numbered = applied;
    await client.increment("k");
    assert.deepEqual([numbers().at(-1), to("keyed")], ["1.2.2", []]);
  });
}

for (const [numbered, expected, nextWrite] of [
  [frozen, "OutcomeUnknownError UNANSWERED unknown", "1.2.1"],
  [problem(403, "NOT_ALLOWED", "refused"), "AuthError NOT_ALLOWED refused", "1.2.1"],
  [problem(503, "NOT_READY", "refused"), "UnavailableError NOT_READY refused", "1.2.1"],
  [problem(400, "INVALID_ARGUMENT", "not_applied"), "InvalidArgumentError INVALID_ARGUMENT refused", "1.2.1"],
  [problem(410, "CLIENT_EXPIRED", "not_applied"), "KvonceError CLIENT_EXPIRED refused", "2.1.1"],
  [decided(410, "UNKNOWN_CLIENT", "unknown"), "OutcomeUnknownError UNKNOWN_CLIENT unknown", "2.1.1"],
  [decided(409, "STALE_SEQUENCE", "unknown"), "OutcomeUnknownError STALE_SEQUENCE unknown", "2.1.1"],
  [inTurn(connectionReset, restored), "OutcomeUnknownError WRONG_CLUSTER unknown", "2.1.1"],
  [inTurn(connectionReset, reused), "OutcomeUnknownError SEQUENCE_REUSED unknown", "2.1.1"],
  [inTurn(frozen, wrongSecret), "OutcomeUnknownError WRONG_SECRET unknown", "2.1.1"],
  [inTurn(connectionReset, tombstone), "ResultUnavailableError CLIENT_EXPIRED applied", "2.1.1"],
]) {
  timedTest(`${expected} has a ticket, and does not fall back`, async () => {
    const { client, respond, to, numbers } = fakeCluster({ numbered });
    const error = await failure(client.increment("k"));
    assert.equal(summary(error), expected);
    assert.match(error.idempotencyKey, TICKET);
    respond.numbered = applied;
    await client.increment("k");
    assert.deepEqual([numbers().at(-1), to("keyed")], [nextWrite, []]);
  });
}

timedTest("a conditional write without its response is unknown", async () => {
  for (const call of [(client) => client.compareAndSwap("k", "a", "b"), (client) => client.refresh("k", 1000)]) {
    const { client } = fakeCluster({ numbered: inTurn(connectionReset, tombstone) });
    assert.equal(summary(await failure(call(client))), "OutcomeUnknownError CLIENT_EXPIRED unknown");
  }
});

timedTest("an abort gives a ticket only if the write was sent", async () => {
  for (const [responders, expected, key] of [
    [{ register: frozen }, "AbortError CANCELLED not_applied", ORDINARY_KEY],
    [{ numbered: frozen }, "OutcomeUnknownError CANCELLED unknown", TICKET],
  ]) {
    const caller = new AbortController();
    setTimeout(() => caller.abort("shutdown"), 10);
    const error = await failure(fakeCluster(responders).client.increment("k", { signal: caller.signal }));
    assert.deepEqual([summary(error), error.cause], [expected, "shutdown"]);
    assert.match(error.idempotencyKey, key);
  }
});

timedTest("a write that times out in the queue takes no number", async () => {
  const { client, numbers } = fakeCluster({ numbered: after(1000, applied) });
  await client.increment("k");
  const writes = Array.from({ length: 100 }, () => client.increment("k"));
  const error = await failure(client.increment("k", { timeoutMs: 10 }));
  assert.equal(summary(error), "UnavailableError TOO_MANY_WAITING not_applied");
  await Promise.all(writes);
  await client.increment("k");
  assert.equal(numbers().at(-1), "1.102.102");
});

timedTest("a number that a snapshot's other copy took is neither used nor acknowledged", async () => {
  const { client, respond, to, numbers } = fakeCluster();
  await client.increment("k");
  respond.numbered = inTurn(reused, after(10, large), applied);
  await Promise.all([client.increment("a"), client.increment("b")]);
  await client.increment("c");
  assert.deepEqual(to("keyed").map(({ pathname }) => pathname), ["/v1/incr/a"]);
  assert.deepEqual([numbers().slice(1), to("keepalive")], [["1.2.2", "1.3.2", "2.1.1"], []]);
});

timedTest("a write does not take the outcome of a snapshot's other copy for its own", async () => {
  const error = await failure(fakeCluster({ numbered: tombstone }).client.increment("k"));
  assert.equal(summary(error), "OutcomeUnknownError CLIENT_EXPIRED unknown");
});

timedTest("only a response above 4,096 bytes is acknowledged before its call returns", async () => {
  const ofSize = (bytes) => text(200, JSON.stringify(RESULT).padEnd(bytes), FROM_LOG);
  const { client, kinds, to } = fakeCluster({ numbered: inTurn(ofSize(4096), ofSize(4097), applied) });
  for (let i = 0; i < 3; i++) await client.increment("k");
  assert.deepEqual(kinds(), ["register", "numbered", "numbered", "keepalive", "numbered"]);
  assert.equal(to("keepalive")[0].query.first_outstanding, "3");
});

timedTest("the responses of concurrent writes count together", async () => {
  const { client, to } = fakeCluster({ numbered: after(10, json({ ...RESULT, padding: "x".repeat(1500) }, FROM_LOG)) });
  for (const [writes, acknowledgments] of [[1, 0], [2, 0], [4, 1]]) {
    await Promise.all(Array.from({ length: writes }, () => client.increment("k")));
    assert.equal(to("keepalive").length, acknowledgments);
  }
});

for (const [name, reply] of [
  ["is applied", applied],
  ["is declined", decided(409, "BELOW_MIN", "not_applied")],
  ["falls back", cancelled],
]) {
  timedTest(`a large response is acknowledged by an earlier, slow write that ${name}`, async () => {
    const { client, respond, to } = fakeCluster();
    await client.increment("k");
    respond.numbered = inTurn(after(100, reply), large);
    const slow = Promise.allSettled([client.increment("slow")]);
    await client.increment("large");
    assert.deepEqual(to("keepalive"), []);
    await slow;
    assert.deepEqual(to("keepalive").map(({ query }) => query.first_outstanding), ["4"]);
  });
}

timedTest("an acknowledgment that fails, times out or is aborted leaves the result alone", async (clock) => {
  const { client, respond } = fakeCluster({ numbered: large, keepalive: frozen });
  async function durationOf(options) {
    const start = clock.now;
    assert.equal(await client.increment("k", options), 1n);
    return clock.now - start;
  }
  assert.equal(await durationOf({}), 1000);
  assert.equal(await durationOf({ timeoutMs: 300 }), 300);
  const caller = new AbortController();
  void sleep(10).then(() => caller.abort());
  assert.equal(await durationOf({ signal: caller.signal }), 10);
  respond.keepalive = problem(401, "UNAUTHENTICATED", "refused");
  assert.equal(await durationOf({}), 0);
});

timedTest("a transaction of gets is a read", async () => {
  const { client, respond, kinds } = fakeCluster();
  await client.txn(GETS);
  await client.txn({ compare: GETS.compare });
  assert.deepEqual(kinds(), ["read", "read"]);
  respond.read = frozen;
  const error = await failure(client.txn(GETS));
  assert.deepEqual([summary(error), error.idempotencyKey], ["UnavailableError UNAVAILABLE not_applied", undefined]);
});

timedTest("after a slow registration, an equally slow write or transaction of gets is sent once", async () => {
  const { client, respond, register, to } = fakeCluster({ numbered: after(4000, applied), read: after(4000, applied) });
  respond.register = after(4000, register);
  await client.increment("k");
  await client.txn(GETS);
  assert.deepEqual([to("numbered").length, to("read").length], [1, 1]);
});

timedTest("a transaction with another operation in either branch is a write", async () => {
  const { client, kinds } = fakeCluster();
  await client.txn({ ...GETS, else: [{ delete: { key: "k" } }] });
  await client.txn({ then: [{ checkLock: { key: "k" } }] });
  assert.deepEqual(kinds(), ["register", "numbered", "numbered"]);
});

timedTest("for a node of 0.11.0, a transaction of gets is a write in the time that remains", async (clock) => {
  const read = after(2000, problem(400, "IDEMPOTENCY_KEY_REQUIRED", "not_applied"));
  const { client, respond, kinds } = fakeCluster({ read });
  assert.equal((await client.txn(GETS)).succeeded, true);
  assert.deepEqual(kinds(), ["read", "register", "numbered"]);
  respond.numbered = frozen;
  const start = clock.now;
  await failure(client.txn(GETS));
  assert.equal(clock.now - start, 10_000);
});

timedTest("a client's ephemeral put is rejected before any request", async () => {
  const { client, requests } = fakeCluster();
  const txn = { ...GETS, else: [{ put: { key: "k", value: "v", ephemeral: true } }] };
  for (const options of [{}, { idempotencyKey: "order-1" }]) {
    const expected = { code: "INVALID_ARGUMENT", outcome: "not_applied", message: /an ephemeral key needs a session/ };
    await assert.rejects(client.txn(txn, options), expected);
  }
  assert.deepEqual(requests, []);
});
