// keepTtl, refresh and reverse listings.

import assert from "node:assert/strict";
import { test } from "node:test";

import { fakeClient, inTurn, json, KEYED } from "./fake.mjs";

const applied = (number) => json({ succeeded: true, revision: 7, ops: [{ number, deleted: 0, length: 0 }] });

function page(keys, next) {
  const fields = { value: "", version: 1, create_revision: 1, mod_revision: 1 };
  return json({ keys: Array.from(keys, (key) => ({ key, ...fields })), next });
}

test("keepTtl and refresh are sent as transactions", async () => {
  const { client, requests } = fakeClient(inTurn(applied(0), applied(1), applied(0)));
  await client.put("k", "v", { ...KEYED, keepTtl: true });
  await client.refresh("k", 1500, KEYED);
  await assert.rejects(client.refresh("k", 1500, KEYED), { code: "NOT_FOUND", outcome: "not_applied" });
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
