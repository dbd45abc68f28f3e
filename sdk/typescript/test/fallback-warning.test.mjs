// The warning is throttled for the whole process, so its test has a file of its own.

import assert from "node:assert/strict";
import { mock } from "node:test";

import { inTurn, problem, sleep, timedTest } from "./fake.mjs";
import { decided, fakeCluster } from "./registry.mjs";

timedTest("writes that use a key are counted in at most one warning per minute", async () => {
  const warn = mock.method(process, "emitWarning", () => {});
  const { client } = fakeCluster({ register: problem(507, "CLIENTS_FULL", "refused") });
  await client.increment("k");
  await client.increment("k");
  await sleep(59_999);
  await client.increment("k");
  await sleep(1);
  const numbered = inTurn(problem(507, "ANSWERS_FULL", "refused"), decided(409, "CANCELLED", "not_applied"));
  await fakeCluster({ numbered }).client.increment("k");
  assert.deepEqual(
    warn.mock.calls.map((call) => call.arguments[0]).filter((text) => text.includes("idempotency key")),
    [
      "1 writes used an idempotency key, because the client registry could not take them: CLIENTS_FULL: detail",
      "3 writes used an idempotency key, because the client registry could not take them: ANSWERS_FULL: detail",
    ],
  );
});
