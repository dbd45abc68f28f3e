// Property tests. Their seeds are fixed, so a failure is reproducible.

import assert from "node:assert/strict";
import { unescapeBuffer } from "node:querystring";
import { test } from "node:test";

import { bytesField, readBytes } from "../dist/core/bytes.js";
import { parse, stringify } from "../dist/core/json.js";
import { fakeClient, KEYED, noContent, text } from "./fake.mjs";

const KEY_PARTS = [..."/.%?#+ \\&=\0\t\né😀\ufeff", "..", "%2e", "/../", "a"];
const STRING_PARTS = [...'"\\\n\ud800e-.$', "9007199254740993", ":12345678901234567890,", "\\u0022"];

/** Returns generators that draw from a xorshift sequence. */
function generators(seed) {
  function below(n) {
    seed ^= seed << 13;
    seed ^= seed >>> 17;
    seed ^= seed << 5;
    return (seed >>> 0) % n;
  }
  const pick = (choices) => choices[below(choices.length)];
  const several = (generate) => Array.from({ length: below(6) }, generate);
  const string = () => several(() => pick(STRING_PARTS)).join("");
  const keyPart = () => (below(8) === 0 ? Buffer.of(below(256)) : Buffer.from(pick(KEY_PARTS)));
  function integer() {
    const n = pick([1n, -1n]) * (2n ** BigInt(pick([53, 63, 64, below(70)])) + BigInt(below(5) - 2));
    return Number.isSafeInteger(Number(n)) ? Number(n) : n;
  }
  function value(depth) {
    const float = () => ((below(1e9) + 1) / 7) * 10 ** (below(60) - 30);
    const array = () => several(() => value(depth - 1));
    const object = () => Object.fromEntries(several(() => [string(), value(depth - 1)]));
    return pick([integer, float, string, () => pick([null, true]), ...(depth > 0 ? [array, object] : [])])();
  }
  return { integer, value, bytes: () => Buffer.concat(several(keyPart)) };
}

test("JSON values round-trip exactly", () => {
  const { value } = generators(1);
  for (let i = 0; i < 5000; i++) {
    const original = value(3);
    assert.deepEqual(parse(stringify(original)), original);
  }
});

test("integers are read and written as plain digits", () => {
  const { integer } = generators(2);
  for (let i = 0; i < 2000; i++) {
    const n = integer();
    const json = `{"\\"${n}\\\\":[${n},"${n}"]}`;
    assert.deepEqual(parse(json), { [`"${n}\\`]: [n, `${n}`] });
    assert.equal(stringify(parse(json)), json);
  }
});

test("JSON without an unsafe number is parsed once", (t) => {
  const original = { key: "log/00000000000000000001-00000", value: '{"id":1234567890123456789}', revision: 2 ** 52 };
  const spy = t.mock.method(JSON, "parse");
  assert.deepEqual(parse(JSON.stringify(original)), original);
  assert.equal(spy.mock.callCount(), 1);
});

test("a long string of escapes does not overflow the parser", () => {
  const original = ['"\\'.repeat(1 << 19), 2n ** 60n];
  assert.deepEqual(parse(stringify(original)), original);
});

test("bytes round-trip through a JSON field that is never longer than base64", () => {
  const { bytes } = generators(3);
  for (let i = 0; i < 5000; i++) {
    const original = bytes();
    const json = stringify(bytesField("value", original));
    assert.deepEqual(Buffer.from(readBytes(parse(json), "value")), original);
    assert.ok(Buffer.byteLength(json) <= stringify({ value_base64: original.toString("base64") }).length);
  }
});

test("keys survive URL normalization as one path segment", async () => {
  const { bytes } = generators(4);
  const { client, requests } = fakeClient(noContent);
  const keys = Array.from({ length: 2000 }, bytes).filter((key) => !["", ".", ".."].includes(key.toString()));
  for (const key of keys) {
    await client.delete(key, KEYED);
    const [, segment] = /^\/v1\/kv\/([^/?]+)$/.exec(requests.at(-1).path);
    assert.deepEqual(unescapeBuffer(segment), key);
  }
});

test("a transaction has the JSON form of the HTTP API", async () => {
  const entry = '{"key":"k","value":"\ufeffv","version":1,"create_revision":2,"mod_revision":18446744073709551615}';
  const ops = `[{"previous":${entry}},{},{"number":-9223372036854775808},{"length":3},{"deleted":2},{}]`;
  const { client, requests } = fakeClient(text(200, `{"succeeded":false,"revision":9,"ops":${ops}}`));
  const txn = {
    compare: [{ key: "k", op: "<", modRevision: 2n ** 64n - 1n }],
    else: [
      { get: { key: "k" } },
      { get: { key: "missing" } },
      { increment: { key: "n", by: -(2n ** 63n) } },
      { append: { key: "k", suffix: Uint8Array.of(0xff) } },
      { deleteRange: { start: "a", end: "" } },
      { put: { key: "k", value: "", ttlMs: 0.1 } },
    ],
  };
  const { succeeded, revision, results } = await client.txn(txn, KEYED);
  assert.equal(
    requests[0].body,
    '{"compare":[{"key":"k","op":"<","mod_revision":18446744073709551615}],"then":[],"else":[{"get":{"key":"k"}},' +
      '{"get":{"key":"missing"}},{"increment":{"key":"n","by":-9223372036854775808}},' +
      '{"append":{"key":"k","suffix_base64":"/w=="}},{"delete_range":{"start":"a","end":""}},' +
      '{"put":{"key":"k","value":"","ttl_ms":1}}]}',
  );
  assert.deepEqual([succeeded, revision], [false, 9n]);
  assert.deepEqual([results[0].entry.text, results[0].entry.modRevision], ["\ufeffv", 2n ** 64n - 1n]);
  const others = [{ entry: undefined }, { number: -(2n ** 63n) }, { length: 3 }, { deleted: 2 }, {}];
  assert.deepEqual(results.slice(1), others);
});
