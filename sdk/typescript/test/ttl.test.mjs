// keepTtl, refresh and reverse listings.

import assert from "node:assert/strict";
import { test } from "node:test";

import { failure, fakeClient, inTurn, json, problem } from "./fake.mjs";

const applied = (number) => json({ succeeded: true, revision: 7, ops: [{ number, deleted: 0, length: 0 }] });

function page(keys, next) {
  const fields = { value: "", version: 1, create_revision: 1, mod_revision: 1 };
  return json({ keys: Array.from(keys, (key) => ({ key, ...fields })), next });
}

test("keepTtl and refresh are sent as transactions", async () => {
  const { client, requests } = fakeClient(inTurn(applied(0), applied(1), applied(0)));
  await client.put("k", "v", { keepTtl: true });
  await client.refresh("k", 1500);
  await assert.rejects(client.refresh("k", 1500), { code: "NOT_FOUND", outcome: "not_applied" });
  assert.deepEqual(
    requests.slice(0, 2).map(({ body }) => JSON.parse(body).then),
    [[{ put: { key: "k", value: "v", keep_ttl: true } }], [{ refresh: { key: "k", ttl_ms: 1500 } }]],
  );
});

test("invalid TTL and listing options are not sent", async () => {
  const { client, requests } = fakeClient(applied(1));
  const combined = /keepTtl cannot be combined/;
  for (const [call, message] of [
    [() => client.put("k", "v", { ttlMs: 1, keepTtl: true }), combined],
    [() => client.compareAndSwap("k", "a", "b", { ttlMs: 1, keepTtl: true }), combined],
    [() => client.txn({ then: [{ put: { key: "k", value: "v", ephemeral: true, keepTtl: true } }] }), combined],
    [() => client.put("k", "v", { keepTtl: "no" }), /keepTtl must be/],
    [() => client.refresh("k", 0), /ttlMs must be/],
    [() => client.refresh("k"), /ttlMs must be/],
    [() => client.list({ reverse: "no" }).next(), /reverse must be/],
    [() => client.listConsistent({ prefix: "", reverse: true }), /unknown field "reverse"/],
  ]) {
    await assert.rejects(call, { name: "InvalidArgumentError", outcome: "not_applied", message });
  }
  assert.deepEqual(requests, []);
});

test("only the rejection of an older node gets the remedy", async () => {
  for (const [detail, code] of [
    ['then[0].put has an unknown field "keep_ttl"', "UNKNOWN_COMMAND"],
    ["then_ops[0] is of an unknown kind", "UNKNOWN_COMMAND"],
    ['then[0].put has an unknown field "other"; valid fields: keep_ttl', "INVALID_ARGUMENT"],
  ]) {
    const { client } = fakeClient(problem(400, "INVALID_ARGUMENT", "refused", { detail }));
    const error = await failure(client.put("k", "v", { keepTtl: true }));
    assert.deepEqual([error.code, error.outcome], [code, "refused"]);
    assert.equal(error.message.includes("upgrade all nodes"), code === "UNKNOWN_COMMAND");
  }
});

test("the remedy for an unknown operation names no operation or level", async () => {
  const detail = "then_ops[0] is of an unknown kind";
  const { client } = fakeClient(problem(400, "INVALID_ARGUMENT", "refused", { detail }));
  const error = await failure(client.txn({ then: [{ delete: { key: "k" } }] }));
  const remedy = "a node is too old for this operation; upgrade all nodes, and remove any limit on the feature level";
  assert.equal(error.message, `UNKNOWN_COMMAND: ${remedy}`);
});

test("a reverse listing fetches growing pages as needed", async () => {
  const { client, requests } = fakeClient(inTurn(page("dcb", "/v1/kv?"), page("a")));
  const seen = [];
  for await (const { keyText } of client.list({ start: "a", end: "e", reverse: true })) {
    seen.push(`${keyText}${requests.length}`);
  }
  assert.deepEqual(seen, ["d1", "c1", "b1", "a2"]);
  assert.deepEqual(
    requests.map(({ path }) => path),
    ["/v1/kv?start=a&end=e&reverse=true&limit=10", "/v1/kv?start=a&end=b&reverse=true&limit=30"],
  );
});
