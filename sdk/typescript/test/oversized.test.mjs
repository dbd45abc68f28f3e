// A request that no node would read fails before it is sent.

import assert from "node:assert/strict";

import { connectionReset, failure, fakeClient, KEYED, noContent, timedTest } from "./fake.mjs";

const LONG_KEY = "k".repeat(300 << 10);
const LARGE_VALUE = "v".repeat(7 << 20);
const first = async (items) => items[Symbol.asyncIterator]().next();

const calls = {
  get: (client) => client.get(LONG_KEY),
  delete: (client) => client.delete(LONG_KEY),
  list: (client) => first(client.list({ prefix: LONG_KEY })),
  listConsistent: (client) => client.listConsistent({ prefix: LONG_KEY }),
  watch: (client) => first(client.watch({ key: LONG_KEY })),
  put: (client) => client.put("k", LARGE_VALUE),
  txn: (client) => client.txn({ then: [{ put: { key: "k", value: LARGE_VALUE } }] }),
  once: (client) => client.once("c", LONG_KEY, () => assert.fail("the function ran")),
};

for (const [name, call] of Object.entries(calls)) {
  timedTest(`${name} does not send an oversized request`, async () => {
    const { client, requests } = fakeClient(connectionReset);
    const error = await failure((async () => call(client))());
    assert.equal(error.code, "REQUEST_TOO_LARGE");
    assert.notEqual(error.outcome, "unknown");
    assert.equal(requests.length, 0);
  });
}

timedTest("the largest key and value are sent", async () => {
  const { client, requests } = fakeClient(noContent);
  await client.put(Buffer.alloc(64 << 10, 0xff), Buffer.alloc(6 << 20), KEYED);
  assert.equal(requests.length, 1);
});
