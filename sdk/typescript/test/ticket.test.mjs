// Repeating a default write with the idempotency key of its error.

import assert from "node:assert/strict";

import { connectionRefused, connectionReset, failure, frozen, inTurn, json, problem, timedTest } from "./fake.mjs";
import { CLUSTER_ID, decided, fakeCluster, FROM_LOG, RESULT, summary } from "./registry.mjs";

const SALT = "5".repeat(32);
const SECRET = "e".repeat(32);

const ticketOf = (numbers) => `kvonce-write·${CLUSTER_ID}.${numbers}.${SALT}.${SECRET}`;
const TICKET = ticketOf("7.5.3");

timedTest("an error's ticket repeats the very request in another process", async () => {
  const first = fakeCluster({ numbered: frozen });
  await failure(first.client.increment("k"));
  const error = await failure(first.client.increment("k", { by: 2 }));
  const { query, headers } = first.to("numbered").at(-1);
  assert.equal(error.idempotencyKey, `kvonce-write·${CLUSTER_ID}.1.2.1.${query.salt}.${headers["Kvonce-Secret"]}`);
  assert.ok(error.message.endsWith(`repeat the call with idempotencyKey "${error.idempotencyKey}"`));

  const second = fakeCluster();
  assert.equal(await second.client.increment("k", { by: 2, idempotencyKey: ` ${error.idempotencyKey}\n` }), 1n);
  const [repeat, ...others] = second.requests;
  assert.deepEqual([repeat.query, others], [query, []]);
  assert.equal(repeat.headers["Kvonce-Secret"], headers["Kvonce-Secret"]);
  assert.equal(repeat.headers["Idempotency-Key"], undefined);
});

timedTest("a repeat keeps 64-bit numbers exact, and does not acknowledge a large response", async () => {
  const numbers = "9223372036854775807.9007199254740995.9007199254740993";
  const cluster = fakeCluster({ numbered: json({ ...RESULT, padding: "x".repeat(5000) }, FROM_LOG) });
  await cluster.client.txn({ then: [{ get: { key: "k" } }] }, { idempotencyKey: ticketOf(numbers) });
  assert.deepEqual([cluster.numbers(), cluster.kinds()], [[numbers], ["numbered"]]);
});

for (const [numbered, expected] of [
  [decided(410, "CLIENT_EXPIRED", "not_applied"), "KvonceError CLIENT_EXPIRED not_applied"],
  [decided(409, "BELOW_MIN", "not_applied"), "KvonceError BELOW_MIN not_applied"],
  [decided(410, "CLIENT_EXPIRED", "applied"), "ResultUnavailableError CLIENT_EXPIRED applied"],
  [connectionRefused, "UnavailableError UNAVAILABLE refused"],
  [connectionReset, "OutcomeUnknownError UNANSWERED unknown"],
  [problem(403, "NOT_ALLOWED", "refused"), "AuthError NOT_ALLOWED refused"],
]) {
  timedTest(`a repeat that fails with ${expected} keeps its ticket, and does not fall back`, async () => {
    const { client, kinds } = fakeCluster({ numbered });
    const error = await failure(client.increment("k", { idempotencyKey: TICKET }));
    assert.deepEqual([summary(error), error.idempotencyKey], [expected, TICKET]);
    assert.deepEqual(new Set(kinds()), new Set(["numbered"]));
  });
}

for (const [code, numbered, message] of [
  ["WRONG_CLUSTER", decided(410, "WRONG_CLUSTER", "unknown"), /no repeat can tell more$/],
  ["WRONG_CLUSTER", problem(503, "WRONG_CLUSTER", "refused"), /no repeat can tell more$/],
  ["WRONG_SECRET", problem(403, "WRONG_SECRET", "refused"), /only its own user can repeat it$/],
  ["UNKNOWN_CLIENT", decided(410, "UNKNOWN_CLIENT", "unknown"), /no repeat can tell more$/],
  ["STALE_SEQUENCE", decided(409, "STALE_SEQUENCE", "unknown"), /no repeat can tell more$/],
  ["SEQUENCE_REUSED", decided(422, "SEQUENCE_REUSED", "unknown"), /the arguments differ/],
]) {
  timedTest(`a repeat that gets ${code} (${numbered().status}) is unknown at once`, async () => {
    const { client, kinds } = fakeCluster({ numbered });
    const expected = { name: "OutcomeUnknownError", code, outcome: "unknown", idempotencyKey: TICKET, message };
    await assert.rejects(client.increment("k", { idempotencyKey: TICKET }), expected);
    assert.deepEqual(kinds(), ["numbered"]);
  });
}

timedTest("a repeat that finds the response quota full cancels its write", async () => {
  const numbered = inTurn(problem(507, "ANSWERS_FULL", "refused"), decided(409, "CANCELLED", "not_applied"));
  const { client, requests } = fakeCluster({ numbered });
  const expected = { code: "CANCELLED", outcome: "not_applied" };
  await assert.rejects(client.increment("k", { idempotencyKey: TICKET }), expected);
  assert.deepEqual(requests.map(({ query }) => "cancel" in query), [false, true]);
});

timedTest("the repeat of a conditional write without its response is unknown", async () => {
  const { client } = fakeCluster({ numbered: decided(410, "CLIENT_EXPIRED", "applied") });
  const options = { idempotencyKey: TICKET };
  const expected = { name: "OutcomeUnknownError", code: "CLIENT_EXPIRED", outcome: "unknown", ...options };
  await assert.rejects(client.compareAndSwap("k", "a", "b", options), expected);
  await assert.rejects(client.refresh("k", 1000, options), expected);
});

timedTest("the ticket of an acknowledged write fails without a request", async () => {
  const { client, requests } = fakeCluster();
  const options = { idempotencyKey: ticketOf("7.9.10") };
  assert.equal(summary(await failure(client.increment("k", options))), "ResultUnavailableError ANSWER_GONE applied");
  assert.equal(summary(await failure(client.refresh("k", 1, options))), "OutcomeUnknownError ANSWER_GONE unknown");
  assert.deepEqual(requests, []);
});

timedTest("a damaged ticket never runs as a new key", async () => {
  const { client, requests } = fakeCluster();
  const mangled = ["?", "", "Â·", "%C2%B7", "\\u00b7", "\ufffd"].map((dot) => TICKET.replace("·", dot));
  const altered = [TICKET.slice(0, -1), TICKET.slice(0, 13), `"${TICKET}"`, ticketOf(`7.${"1".repeat(20)}.3`)];
  for (const idempotencyKey of [...mangled, ...altered]) {
    const error = await failure(client.increment("k", { idempotencyKey }));
    assert.equal(summary(error), "OutcomeUnknownError INVALID_ARGUMENT unknown");
    assert.match(error.message, /damaged or truncated/);
  }
  assert.deepEqual(requests, []);
  assert.equal(await client.increment("k", { idempotencyKey: "kvonce-write-17" }), 1n);
});

timedTest("a closed client does not rule out a ticket's write", async () => {
  const { client } = fakeCluster();
  await client.close();
  const expected = { code: "CLIENT_CLOSED", outcome: "refused", idempotencyKey: TICKET };
  await assert.rejects(client.increment("k", { idempotencyKey: TICKET }), expected);
});
