// Tests of kvonce/testing. They need kvnode in PATH, so sdk/conformance runs them.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readdirSync } from "node:fs";
import { resolve } from "node:path";
import { test } from "node:test";
import { setImmediate, setTimeout as sleep } from "node:timers/promises";

import { Client, InProgressError } from "kvonce";
import { startLocalNode, twice } from "kvonce/testing";

process.env.TMPDIR = mkdtempSync(resolve("tmp"));

test("a node ignores the environment and leaves nothing", async () => {
  process.env.KVNODE_CONFIG = resolve("missing.yaml");
  const node = await startLocalNode({ flags: ["--setting=max_key_bytes=300"] });
  assert.ok((await (await fetch(`${node.url}/v1/status`)).json()).feature_level >= 4);
  const client = new Client({ endpoints: node.url, timeoutMs: 60_000 });
  assert.equal(await client.increment("n"), 1n);
  await assert.rejects(client.increment("n".repeat(301)), { code: "KEY_TOO_LONG" });
  await node.close();
  assert.deepEqual(readdirSync(process.env.TMPDIR), []);
});

test("a node that cannot start names the cause", async () => {
  await assert.rejects(startLocalNode({ flags: ["--no-such-flag"] }), /--no-such-flag/);
  await assert.rejects(startLocalNode({ binary: resolve("missing") }), /install kvnode and add its directory to PATH/);
  assert.deepEqual(readdirSync(process.env.TMPDIR), []);
});

for (const [how, end] of Object.entries({ exits: (p) => p.stdin.end(), "is killed": (p) => p.kill("SIGKILL") })) {
  test(`a node exits when its parent ${how}`, { timeout: 120_000 }, async () => {
    const script = `import { startLocalNode } from "kvonce/testing";
      console.log((await startLocalNode()).url); process.stdin.resume()`;
    const parent = spawn(process.execPath, ["--input-type=module", "--eval", script]);
    const url = String(await once(parent.stdout, "data")).trim();
    const responds = () => fetch(`${url}/livez`).then(Boolean, () => false);
    assert.ok(await responds());
    end(parent);
    await once(parent, "exit");
    while (await responds()) await sleep(20);
  });
}

test("twice delivers two concurrent pairs", async () => {
  let calls = "";
  const handle = async (message) => {
    calls += message;
    await setImmediate();
    calls += ".";
    return message.toUpperCase();
  };
  assert.deepEqual(await twice(handle, "a", "b"), ["A", "B"]);
  assert.equal(calls, "aa..aa..bb..bb..");
});

test("twice repeats only a delivery that is in progress", async () => {
  let calls = 0;
  const handle = (message) => {
    if (calls++ === 0) throw new InProgressError("busy", { code: "IN_PROGRESS", outcome: "refused" });
    return message.length;
  };
  assert.deepEqual(await twice(handle, "ab"), [2]);
  assert.equal(calls, 5);
  await assert.rejects(twice(handle, null), TypeError);
  await assert.rejects(
    twice(() => calls++, "m"),
    /the deliveries of 'm' returned different results/,
  );
});

test("twice accepts receipts that differ only in being replayed", async (t) => {
  const node = await startLocalNode();
  t.after(node.close);
  const client = new Client({ endpoints: node.url, timeoutMs: 60_000 });
  const [processed] = await twice((key) => client.process("c", key, { then: [{ increment: { key: "n" } }] }), "a");
  const [handled] = await twice((key) => client.handle("c", key, () => "paid"), "b");
  assert.deepEqual([processed.txn.results[0].number, processed.replayed], [1n, false]);
  assert.deepEqual([handled.result, handled.replayed], ["paid", false]);
  let results = 0;
  await assert.rejects(
    twice(() => ({ ...handled, result: results++ }), "m"),
    /different results/,
  );
});
