// A cluster whose writes are slow, with the default timeout.

import assert from "node:assert/strict";

import { NotSent } from "kvonce";

import { after, failure, fakeClient, frozen, inTurn, json, problem, sleep, timedTest } from "./fake.mjs";

const TXN = { then: [{ increment: { key: "n", by: 1 } }] };

const grant = (leaseMs, fence = 7) =>
  json({ status: "granted", fence, attempts: 1, lease_ms: leaseMs, downstream_key: "kvonce-1" });

/** Applies each write at once, and responds after `delayMs`. */
function slowInbox(delayMs, maxLeaseMs = Infinity) {
  const inbox = { delayMs, calls: [], leases: [] };
  function responder(call, leaseMs = 60_000) {
    if (call === "abandon") return json({ status: "abandoned" });
    if (call !== "begin" && call !== "extend") return json({ status: "processed", result: "" });
    inbox.leases.push(leaseMs);
    if (leaseMs <= maxLeaseMs) return grant(leaseMs);
    return problem(400, "INVALID_COMMAND", "not_applied", { detail: "lease_ms exceeds the limit", limit: maxLeaseMs });
  }
  const { client } = fakeClient((request) => {
    const call = request.path.split("/")[3];
    inbox.calls.push(call);
    return after(inbox.delayMs, responder(call, JSON.parse(request.body).lease_ms))(request);
  });
  return Object.assign(inbox, { client });
}

async function work({ check }) {
  await sleep(30_000);
  check();
  return "done";
}

for (const delayMs of [3100, 6000, 8900]) {
  timedTest(`after a delay of ${delayMs} ms, an equally slow write is sent once`, async () => {
    const { client, calls } = slowInbox(delayMs);
    await client.process("c", "first", TXN);
    calls.length = 0;
    await client.process("c", "second", TXN);
    assert.deepEqual(calls, ["process"]);
  });

  timedTest(`a short lease grows with a delay of ${delayMs} ms`, async () => {
    const { client, leases } = slowInbox(delayMs);
    assert.equal(await client.once("c", "k", work, { leaseMs: 10_000 }), "done");
    assert.deepEqual([leases[0], leases.at(-1)], [10_000, 4 * delayMs]);
  });

  timedTest(`with a delay of ${delayMs} ms, a full queue sends only writes that can finish`, async () => {
    const { client, calls } = slowInbox(delayMs);
    await client.process("c", "first", TXN);
    calls.length = 0;
    async function deliver(_, number) {
      await sleep(number * 13);
      return client.process("c", `m${number}`, TXN).then(
        () => "applied",
        (error) => error.code,
      );
    }
    const outcomes = await Promise.all(Array.from({ length: 1000 }, deliver));
    assert.deepEqual(new Set(outcomes), new Set(["applied", "TOO_MANY_WAITING"]));
    assert.equal(calls.length, outcomes.filter((outcome) => outcome === "applied").length);
  });
}

timedTest("a lengthened lease keeps within its limits", async () => {
  for (const [options, maxLeaseMs, expected] of [
    [{ leaseMs: 10_000 }, Infinity, [45_000, 45_000]],
    [{ leaseMs: 50_000 }, Infinity, [50_000, 50_000]],
    [{}, Infinity, [60_000, 60_000]],
    [{ leaseMs: 10_000, idempotencyWindowMs: 80_000 }, Infinity, [40_000, 40_000]],
    [{ leaseMs: 10_000 }, 42_000, [45_000, 42_000, 42_000]],
  ]) {
    const { client, leases } = slowInbox(12_000, maxLeaseMs);
    await client.process("c", "k", TXN, { timeoutMs: 60_000 });
    for (const key of ["first", "second"]) await client.once("c", key, () => null, { ...options, timeoutMs: 60_000 });
    assert.deepEqual(leases, expected);
  }
});

timedTest("a delay is forgotten after a minute", async () => {
  const inbox = slowInbox(6000);
  await inbox.client.process("c", "k", TXN);
  await sleep(61_000);
  inbox.delayMs = 0;
  await inbox.client.once("c", "k", () => null, { leaseMs: 10_000 });
  assert.deepEqual(inbox.leases, [10_000]);
});

timedTest("a late grant that was not renewed is given back", async () => {
  const responders = {
    begin: inTurn(after(2900, grant(3000, 1)), grant(3000, 2)),
    extend: problem(507, "STORAGE_FULL", "refused"),
    abandon: json({ status: "abandoned" }),
    complete: json({ status: "processed", result: "" }),
  };
  const { client } = fakeClient((request) => responders[request.path.split("/")[3]](request));
  assert.equal(await client.once("c", "k", ({ fence }) => fence), 2);
});

timedTest("a slow report of a failure is not repeated", async () => {
  const { client, calls } = slowInbox(6000);
  await failure(client.once("c", "k", () => Promise.reject(new NotSent("refused"))));
  await sleep(60_000);
  await client.close();
  assert.equal(calls.filter((call) => call === "abandon").length, 1);
});

timedTest("the grant of an aborted begin is given back", async () => {
  const { client, calls } = slowInbox(6000);
  const caller = new AbortController();
  setTimeout(() => caller.abort(), 1000);
  await failure(client.once("c", "k", assert.fail, { signal: caller.signal }));
  await sleep(120_000);
  assert.ok(calls.includes("abandon"));
});

timedTest("a write without a response counts as a delay", async () => {
  const inbox = slowInbox(11_000);
  await failure(inbox.client.process("c", "first", TXN));
  inbox.delayMs = 9000;
  await inbox.client.once("c", "second", () => null, { leaseMs: 10_000 });
  assert.deepEqual(inbox.leases, [40_000]);
});

timedTest("a grant for a retry is used although the slow attempt found a holder", async () => {
  const responders = {
    begin: inTurn(after(4000, problem(409, "IN_PROGRESS", "not_applied")), after(4000, grant(60_000))),
    complete: json({ status: "processed", result: "" }),
  };
  const { client } = fakeClient((request) => responders[request.path.split("/")[3]](request));
  assert.equal(await client.once("c", "k", ({ fence }) => fence, { waitMs: 0 }), 7);
});

timedTest("a frozen node does not delay the report of a holder", async () => {
  const { client } = fakeClient(inTurn(frozen, problem(409, "IN_PROGRESS", "not_applied")));
  const start = performance.now();
  const error = await failure(client.once("c", "k", assert.fail, { waitMs: 0 }));
  assert.deepEqual([error.code, performance.now() - start], ["IN_PROGRESS", 3000]);
});
