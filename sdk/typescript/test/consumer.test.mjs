import assert from "node:assert/strict";
import { test } from "node:test";

import { ClusterConsumer } from "kvonce";

import { fakeClient, json, problem } from "./fake.mjs";

const logger = { info() {}, warn() {}, error() {} };

for (const status of [403, 507]) {
  test(`a transaction that is rejected with ${status} does not make the backlog uncertain`, async () => {
    const responses = {
      begin: json({ status: "granted", fence: 7, attempts: 1, lease_ms: 600_000, downstream_key: "kvonce-1" }),
      complete: problem(status, "NOT_ALLOWED", "not_applied"),
      abandon: json({ status: "abandoned" }),
    };
    const { client, requests } = fakeClient((request) => responses[request.path.split("/")[3]]());
    const handler = (attempt) => attempt.stage({ then: [{ increment: { key: "k" } }] });
    const create = (options) => new ClusterConsumer(client, "c", { key: (m) => m.body, handler, logger, ...options });
    assert.equal((await create({ rerunnable: true }).attempt({ body: "a" })).status, "waiting");
    const consumer = create({ idempotencyWindowMs: 0 });
    for (const body of ["b", "c"]) await assert.rejects(consumer.attempt({ body }), /transaction was rejected/);
    assert.equal(requests.filter(({ path }) => path.includes("/begin/")).length, 2);
  });
}

test("a key that the cluster rejects needs a dead letter", async () => {
  const { client } = fakeClient(problem(413, "KEY_TOO_LONG", "not_applied"));
  for (const key of ["", "long"]) {
    await assert.rejects(client.once("c", key, assert.fail), { action: "retry", needsDeadLetter: true });
  }
});
