import assert from "node:assert/strict";
import { test } from "node:test";

import { Client } from "kvonce";

import { ENDPOINTS, fakeClient, KEYED, noContent } from "./fake.mjs";

const invalid = (message) => ({ name: "InvalidArgumentError", outcome: "not_applied", message });
const work = () => 1;

test("a bad key or consumer is rejected before any request", async () => {
  const { client, requests } = fakeClient(noContent, { timeoutMs: 1 });
  for (const bad of [undefined, null, 7, {}, ["k"], "", new Uint8Array(), ".", "..", Buffer.from(".."), "a\ud800"]) {
    await assert.rejects(client.get(bad), invalid(/^key /));
    await assert.rejects(client.put(bad, "v"), invalid(/^key /));
    await assert.rejects(client.delete(bad), invalid(/^key /));
    await assert.rejects(client.increment(bad), invalid(/^key /));
    await assert.rejects(client.compareAndSwap(bad, null, "v"), invalid(/^key /));
    await assert.rejects(client.txn({ then: [{ get: { key: bad } }] }), invalid(/^then\[0\]\.get\.key /));
    await assert.rejects(client.txn({ compare: [{ key: bad, exists: true }] }), invalid(/^compare\[0\]\.key /));
    await assert.rejects(client.once("c", bad, work), invalid(/^key /));
    await assert.rejects(client.once(bad, "k", work), invalid(/^consumer /));
  }
  assert.deepEqual(requests, []);
});

test("other bad arguments are rejected with their cause before any request", async () => {
  const { client, requests } = fakeClient(noContent, { timeoutMs: 1 });
  for (const [call, message] of [
    [() => client.put("k"), /value must be a string or a Uint8Array, not undefined/],
    [() => client.put("k", "v", { ttl: 5 }), /unknown field "ttl"/],
    [() => client.put("k", "v", { ttlMs: 0 }), /ttlMs must be greater than 0/],
    [() => client.put("k", "v", { idempotencyKey: "a\nb" }), /idempotencyKey must be/],
    [() => client.get("k", { timeoutMs: NaN }), /timeoutMs must be a finite/],
    [() => client.get("k", { signal: new AbortController() }), /signal must be an AbortSignal/],
    [() => client.get("k", AbortSignal.abort()), /options must be an object/],
    [() => client.increment("k", 5), /options must be an object/],
    [() => client.increment("k", { by: 2 ** 53 }), /use a bigint/],
    [() => client.increment("k", { by: 1.5 }), /safe integer/],
    [() => client.increment("k", { min: 2n ** 63n }), /signed 64-bit/],
    [() => client.list({ prefix: null }).next(), /prefix must be/],
    [() => client.compareAndSwap("k", undefined, "v"), /null for absent/],
    [() => client.txn({}), /at least one entry/],
    [() => client.txn({ compare: [{ key: "k" }] }), /compare\[0\] must have exactly one of/],
    [() => client.txn({ compare: [{ key: "k", value: undefined }] }), /compare\[0\]\.value must be/],
    [() => client.txn({ compare: [{ key: "k", version: -1 }] }), /unsigned 64-bit/],
    [() => client.txn({ compare: [{ key: "k", op: "==", number: 1 }] }), /op must be one of/],
    [() => client.txn({ then: [{ get: { key: "k" }, delete: { key: "k" } }] }), /exactly one of/],
    [() => client.txn({ else: [{ deleteRange: { start: "a" } }] }), /else\[0\]\.deleteRange\.end must be/],
    [() => client.once("c", "k", Promise.resolve()), /fn must be a function/],
    [() => client.once("c", "k", async function* () {}), /generator/],
    [() => client.once("c", "k", work, { rerunnable: "false" }), /true or false/],
    [() => client.once("c", "k", work, { rerunnable: true, idempotencyWindowMs: 1 }), /not both/],
    [() => client.once("c", "k", work, { body: { id: 1 } }), /body must be a string/],
  ]) {
    await assert.rejects(call, invalid(message));
  }
  assert.deepEqual(requests, []);
});

test("bad client options are rejected without showing a secret", () => {
  for (const [options, message] of [
    [{ endpoints: undefined }, /endpoints must be/],
    [{ endpoints: [] }, /endpoints is empty/],
    [{ endpoints: "http://a,,http://b" }, /endpoints\[1\] is empty/],
    [{ endpoints: "localhost:4301" }, /must start with http/],
    [{ endpoints: "http://a:port" }, /not a valid URL/],
    [{ endpoints: "http://a/v1" }, /must not have a path/],
    [{ endpoints: "http://a?token=s3cret" }, /^endpoints\[0\] must not have a query or fragment$/],
    [{ endpoints: "http://root:s3cret@a" }, /^endpoints\[0\] must not contain credentials; use the token option$/],
    [{ token: '"s3cret"' }, /^token is enclosed in quotes; remove them$/],
    [{ token: "\n" }, /token is empty/],
    [{ token: "s3\ncret" }, /^token contains whitespace, a control character or non-ASCII text$/],
    [{ timeout: 5 }, /unknown field "timeout"/],
  ]) {
    assert.throws(() => new Client({ endpoints: ENDPOINTS, ...options }), invalid(message));
  }
});

test("endpoints may have whitespace and a trailing slash, and clients spread over them", async () => {
  const origins = new Set();
  for (let i = 0; i < 100; i++) {
    const { client, requests } = fakeClient(noContent, { endpoints: ` ${ENDPOINTS.join("/ , ")}\n` });
    await client.delete("k", KEYED);
    assert.equal(requests[0].path, "/v1/kv/k");
    origins.add(requests[0].origin);
  }
  assert.deepEqual(origins, new Set(ENDPOINTS));
});
