// Tests kvonce/bullmq and the manual's samples with real queues, and with the jobs of the old recipe.
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { after, beforeEach, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { pathToFileURL } from "node:url";

import { Queue, UnrecoverableError, Worker } from "bullmq";
import { RetryLater, SqlConsumer, SqlInbox } from "kvonce";
import { processor, replay } from "kvonce/bullmq";
import pg from "pg";

import { consumer } from "./debits.mjs";

const connection = { url: process.env.REDIS_URL };
const queue = new Queue(process.env.QUEUE, { connection });
const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL, allowExitOnIdle: true });
beforeEach(() => queue.obliterate({ force: true }));
after(() => queue.close());

const count = async (id) => (await pool.query("SELECT 1 FROM debits WHERE payment = $1", [id])).rowCount;
const keyedByBody = (name, handler = () => undefined) =>
  new SqlConsumer(new SqlInbox("postgres", name), pool, { key: ({ body }) => body, handler, backoffMs: [1, 1] });

async function until(condition) {
  const deadline = performance.now() + 120_000;
  while (!(await condition())) {
    assert.ok(performance.now() < deadline, `timed out waiting for ${condition}`);
    await sleep(20);
  }
}

async function finish(payment, name = "debit", options = {}) {
  const { id } = await queue.add(name, payment, { attempts: 3, ...options });
  await until(async () => (await queue.getJob(id)).finishedOn);
  return queue.getJob(id);
}

async function run(work, payment) {
  const worker = new Worker(queue.name, work, { connection });
  return finish(payment).finally(() => worker.close());
}

/** Does what the sample did before there was a module. */
async function oldRecipe(job) {
  const decision = await consumer.attempt({ body: JSON.stringify(job.data), id: job.id });
  if (decision.needsDeadLetter) throw new UnrecoverableError(decision.headers["kvonce-reason"]);
}

test("the sample keeps old fingerprints valid, and stops at SIGTERM", async (t) => {
  const payment = { id: "old", name: "Zoë", cents: 1 };
  await run(oldRecipe, payment);
  const worker = spawn("node", ["worker.mjs"], { stdio: "ignore" });
  t.after(() => worker.kill("SIGKILL"));
  assert.equal((await finish(payment)).returnvalue, "duplicate");
  worker.kill();
  assert.deepEqual(await once(worker, "exit"), [0, null]);
});

test("the samples do not take a job with another name for a duplicate", async (t) => {
  const payment = { id: "refunded", cents: 1 };
  const worker = spawn("node", ["worker.mjs"], { stdio: "ignore" });
  t.after(() => worker.kill("SIGKILL") && once(worker, "exit"));
  assert.equal((await finish(payment)).returnvalue, "applied");
  assert.match((await finish(payment, "refund", { removeOnFail: true })).failedReason, /no consumer/);
  assert.match(execFileSync("node", ["replay.mjs"]).toString(), /duplicates: 0/);
  assert.equal(await queue.getFailedCount(), 1);
});

test("an old job replays only while its record exists", async () => {
  for (const payment of [{ id: "rejected" }, { id: "expired" }, { id: "expired", sent: 2 }]) {
    await run(oldRecipe, { ...payment, cents: 1 });
  }
  await pool.query("DELETE FROM kvonce_inbox_messages WHERE message_key = 'expired'");
  writeFileSync("fixed", "");
  assert.deepEqual((await replay(consumer, queue)).skipped, { unlabeled: 2 });
  assert.match(execFileSync("node", ["replay.mjs"]).toString(), /applied: 1,.*too_old: 1/);
  assert.deepEqual([await count("rejected"), await count("expired"), await queue.getFailedCount()], [1, 1, 1]);
});

test("a dead job fails at once, and has a consumer and an age", async () => {
  assert.equal((await run(processor(consumer), { cents: 1 })).attemptsMade, 1);
  assert.deepEqual((await replay(keyedByBody("other"), queue, { unlabeled: true })).skipped, { other_consumer: 1 });
  assert.equal((await replay(keyedByBody(consumer.name), queue)).applied, 1);
});

test("a replay continues after a job that cannot be removed", async (t) => {
  const worker = new Worker(queue.name, processor(consumer), { connection });
  t.after(() => worker.close());
  await queue.upsertJobScheduler("once", { every: 1000, limit: 1 }, { data: { cents: 2 } });
  await until(() => queue.getFailedCount());
  await finish({ cents: 3 });
  assert.deepEqual([(await replay(keyedByBody(consumer.name), queue)).applied, await queue.getFailedCount()], [2, 1]);
});

test("a replay keeps a job whose key must wait", async () => {
  await run(processor(consumer), { cents: 4 });
  const key = () => Promise.reject(new RetryLater());
  const waiting = new SqlConsumer(new SqlInbox("postgres", consumer.name), pool, { key, handler: assert.fail });
  assert.deepEqual([(await replay(waiting, queue)).skipped, await queue.getFailedCount()], [{ invalid: 1 }, 1]);
});

test("the backoff includes the retries of other processes", async (t) => {
  const [start, moveToDelayed] = [Date.now(), t.mock.fn(() => Promise.resolve())];
  const job = { data: { id: "poison", cents: 1 }, opts: {}, attemptsStarted: 7, moveToDelayed };
  await assert.rejects(processor(consumer)(job), { name: "DelayedError" });
  assert.ok(moveToDelayed.mock.calls[0].arguments[0] >= start + 30_000);
});

test("a retry uses none of the job's attempts", async () => {
  let runs = 0;
  const job = await run(processor(keyedByBody("flaky", () => assert.ok(++runs > 4))), {});
  assert.deepEqual([job.returnvalue, job.attemptsMade], ["applied", 1]);
});

test("a job that cannot be delayed stalls, and then replays without a record", async (t) => {
  const fail = processor(keyedByBody("stalls", () => assert.fail("not yet")));
  const work = (job, token) => fail({ ...job, moveToDelayed: () => Promise.reject(new Error("Redis is full")) }, token);
  const options = { connection, lockDuration: 1000, stalledInterval: 100, maxStalledCount: 0 };
  const worker = new Worker(queue.name, work, options);
  t.after(() => worker.close());
  assert.match((await finish({})).failedReason, /stalled/);
  assert.equal((await replay(keyedByBody("stalls"), queue, { unlabeled: true })).applied, 1);
});

const SANDBOXED_PROCESSOR = `import { processor } from "kvonce/bullmq";
import { consumer } from "./debits.mjs";
export default processor({ debit: consumer });`;

function startSandbox(t, options) {
  writeFileSync("sandboxed.mjs", SANDBOXED_PROCESSOR);
  const worker = new Worker(queue.name, pathToFileURL("sandboxed.mjs"), { connection, ...options });
  t.after(() => worker.close());
  return worker;
}

for (const [where, jobOptions, workerOptions] of [
  ["job", { removeOnFail: true }, {}],
  ["worker", {}, { removeOnFail: { count: 0 }, useWorkerThreads: true }],
]) {
  test(`a sandbox keeps the jobs that removeOnFail of the ${where} would delete`, async (t) => {
    const worker = startSandbox(t, workerOptions);
    await queue.add("debit", { cents: 5 }, jobOptions); // It has no key, so it is dead.
    await queue.add("refund", { id: "unknown name" }, jobOptions);
    assert.equal((await finish({ id: `sandboxed ${where}`, cents: 1 })).returnvalue, "applied");
    await worker.close();
    assert.equal(await queue.getDelayedCount(), 2);

    const unsandboxed = new Worker(queue.name, processor({ debit: consumer }), { connection });
    t.after(() => unsandboxed.close());
    await queue.promoteJobs();
    await until(async () => (await queue.getFailedCount()) === 2);
  });
}

test("a dead job that a sandbox has delayed does not run when its key has expired", async (t) => {
  const worker = startSandbox(t, {});
  await finish({ id: "paid once", cents: 1 });
  const conflicting = await queue.add("debit", { id: "paid once", cents: 1, sentAt: 2 });
  const isIdle = async () => (await queue.getJobCountByTypes("waiting", "active")) === 0;
  await until(isIdle);

  await pool.query("DELETE FROM kvonce_inbox_messages WHERE message_key = 'paid once'");
  await conflicting.promote();
  await until(isIdle);
  assert.deepEqual([await count("paid once"), await conflicting.getState()], [1, "delayed"]);

  await worker.close();
  const unsandboxed = new Worker(queue.name, processor({ debit: consumer }), { connection });
  t.after(() => unsandboxed.close());
  await conflicting.promote();
  await until(isIdle);
  assert.match((await queue.getJob(conflicting.id)).failedReason, /kvonce-code: CONFLICT/);
  assert.equal(await count("paid once"), 1);

  await conflicting.retry(); // An operator can still run it deliberately.
  await until(isIdle);
  assert.equal(await count("paid once"), 2);
});

test("a sandbox fails a dead job that has removeOnFail: false", async (t) => {
  startSandbox(t, { removeOnFail: { count: 0 } });
  const job = await finish({ cents: 6 }, "debit", { removeOnFail: false });
  assert.match(job.failedReason, /kvonce-code: INVALID_ARGUMENT/);
  assert.equal(job.attemptsMade, 1);
});
