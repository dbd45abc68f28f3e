// A Kafka worker skips no record when its membership in the group is interrupted, and then resumes.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";

import { Loop } from "../dist/consumer/loop.js";
import { KafkaPublisher, KafkaSource } from "../dist/kafka.js";
import { FreezingKafka, ScriptedKafka } from "./scriptedkafka.mjs";

const MOVED = ["heartbeat", "NOT_COORDINATOR_FOR_GROUP"];
const REBALANCING = ["heartbeat", "REBALANCE_IN_PROGRESS"];
const EXPIRED = ["heartbeat", "UNKNOWN_MEMBER_ID"];
const NEW_LEADER = ["fetch", "NOT_LEADER_FOR_PARTITION"];
const FAILED_JOIN = ["joinGroup", "GROUP_LOAD_IN_PROGRESS"];
const FAILED_SYNC = ["syncGroup", "GROUP_COORDINATOR_NOT_AVAILABLE"];

async function eventually(condition) {
  for (const deadline = Date.now() + 60_000; !(await condition()); await setTimeout(10)) {
    assert.ok(Date.now() < deadline, `timed out: ${condition}`);
  }
}

function newSource(kafka) {
  const consumer = { heartbeatInterval: 1, maxWaitTimeInMs: 25, retry: kafka.config.retry };
  return new KafkaSource(kafka.config, { groupId: "debits", topics: ["payments"], deadLetterTopic: "dead", consumer });
}

/** Runs a worker that retries the record `stuckAt`, until `work` has returned. */
async function withWorker(kafka, work) {
  const [worker, stop] = [{ stuckAt: "b", applied: new Set(), warnings: [] }, new AbortController()];
  const attempt = async ({ body }) => {
    if (`${body}` === worker.stuckAt) return { retry: true, delayMs: 25 };
    worker.applied.add(`${body}`);
    return {};
  };
  const log = { warn: (text) => worker.warnings.push(text), write: (_, text) => worker.warnings.push(text) };
  const running = new Loop({ attempt, log }, { signal: stop.signal }).run(newSource(kafka));
  await Promise.race([running, work(worker)]).finally(() => {
    stop.abort();
    return running;
  });
  return worker;
}

/** Injects the faults while two records are buffered, and publishes two more. */
function interruptBacklog(t, faults) {
  const kafka = new ScriptedKafka(t);
  kafka.append("a", "b", "c");
  return withWorker(kafka, async (worker) => {
    await eventually(() => kafka.position === 3);
    kafka.faults.push(...faults);
    await eventually(() => kafka.faults.length === 0);
    kafka.append("d", "e");
    await eventually(() => kafka.position === 5);
    worker.stuckAt = undefined;
    await eventually(() => worker.applied.has("e"));
    assert.deepEqual([...worker.applied], ["a", "b", "c", "d", "e"]);
    await eventually(() => kafka.committed === 5);
  });
}

test("no record is skipped after a failed join", (t) => interruptBacklog(t, [MOVED, FAILED_JOIN]));

for (const [name, faults] of Object.entries({
  "a failed sync": [REBALANCING, FAILED_SYNC],
  "several failed joins": [MOVED, FAILED_JOIN, FAILED_JOIN, FAILED_SYNC],
  "an expired session and a failed join": [EXPIRED, FAILED_JOIN],
  "an expired session and a failed sync": [EXPIRED, FAILED_SYNC],
  "a leader change": [NEW_LEADER],
  "a leader change and a failed sync": [NEW_LEADER, FAILED_SYNC],
  "a crash of KafkaJS": [["fetch", "UNKNOWN"]],
})) {
  test(`the worker applies and commits every record after ${name}`, (t) => interruptBacklog(t, faults));
}

test("a join that succeeds does not make the worker reconnect", async (t) => {
  const { warnings } = await interruptBacklog(t, [EXPIRED, REBALANCING, ["syncGroup", "REBALANCE_IN_PROGRESS"]]);
  assert.ok(!warnings.includes("reconnecting to Kafka"));
});

test("an idle worker returns to its group after an expired session and a failed join", async (t) => {
  const kafka = new ScriptedKafka(t);
  kafka.faults.push(EXPIRED, FAILED_JOIN);
  await withWorker(kafka, () => eventually(() => kafka.generation === 2));
});

for (const [index, role] of ["leader", "coordinator"].entries()) {
  test(`the worker warns and resumes while its ${role} is frozen`, async (t) => {
    const kafka = await new FreezingKafka(t).listen(t);
    kafka.append("a", "b", "c");
    const { applied, warnings } = await withWorker(kafka, async (worker) => {
      await eventually(() => kafka.position === 3);
      kafka.freeze(index);
      kafka.append("d", "e");
      worker.stuckAt = undefined;
      await eventually(() => kafka.committed === 5);
    });
    assert.deepEqual([...applied], ["a", "b", "c", "d", "e"]);
    assert.ok(warnings.includes("reconnecting to Kafka"));
  });
}

test("a worker starts while its first address is frozen", async (t) => {
  const kafka = await new FreezingKafka(t).listen(t);
  kafka.freeze(0);
  kafka.append("a");
  await withWorker(kafka, () => eventually(() => kafka.committed === 1));
});

for (const when of ["before", "after"]) {
  test(`a publisher leaves a leader that is frozen ${when} its first event`, async (t) => {
    const kafka = await new FreezingKafka(t).listen(t);
    const publisher = new KafkaPublisher(kafka.config);
    t.after(() => publisher.close());
    const event = { topic: "payments", key: "k", body: Buffer.of(), allHeaders: {} };
    const isPublished = () => publisher.publish(event).then(() => true, () => false);
    if (when === "after") await eventually(isPublished);
    kafka.freeze(0);
    await eventually(isPublished);
  });
}

test("a replay skips no dead letter after a failed join", async (t) => {
  const [kafka, read] = [new ScriptedKafka(t), []];
  kafka.append("a", "b", "c", "d", "e");
  for await (const { message, settle } of newSource(kafka).letters("debits")) {
    if (read.length === 0) kafka.faults.push(MOVED, FAILED_JOIN);
    await eventually(() => kafka.faults.length === 0);
    read.push(`${message.body}`);
    settle(true);
  }
  assert.deepEqual([read, kafka.committed], [["a", "b", "c", "d", "e"], 5]);
});
