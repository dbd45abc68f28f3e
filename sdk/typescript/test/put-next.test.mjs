// What the conformance suite cannot see of the key in an error.

import assert from "node:assert/strict";
import { test } from "node:test";
import { inspect } from "node:util";

import { fakeClient, KEYED, problem } from "./fake.mjs";

test("an error keeps its key out of every text", async () => {
  const key = "history/confidential";
  const { client } = fakeClient(problem(409, "LATER_KEY_EXISTS", "not_applied", { key }));
  const txn = { then: [{ putNext: { prefix: "history/", value: "value" } }] };
  await assert.rejects(client.txn(txn, KEYED), (error) => {
    assert.deepEqual(error.key, new TextEncoder().encode(key));
    for (const text of [String(error), inspect(error), JSON.stringify(error)]) {
      assert.doesNotMatch(text, /confidential|\bkey\b/);
    }
    return true;
  });
});
