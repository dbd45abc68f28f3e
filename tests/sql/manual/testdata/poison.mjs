// Usage: poison.mjs BODY. Adds up the delays of a message that always fails, without waiting for them.
import assert from "node:assert/strict";
import { consumer } from "./debits.mjs";

let [decision, delayMs] = [undefined, 0];
while ((decision = await consumer.attempt({ body: process.argv[2] })).retry) {
  if (decision.status === "failed") delayMs += decision.delayMs;
}
assert.equal(decision.code, "DEAD");
assert.ok(delayMs < 60_000, `the message delays its queue for ${delayMs} ms`);
