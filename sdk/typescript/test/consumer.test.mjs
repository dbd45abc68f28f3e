import assert from "node:assert/strict";
import { test } from "node:test";

import { BrokerMessage, ClusterConsumer, RetryLater } from "kvonce";
import { processor, replay } from "kvonce/bullmq";

import { Lane, Source } from "../dist/consumer/loop.js";
import { aborted, after, fakeClient, json, problem, timedTest } from "./fake.mjs";

const logger = { info() {}, warn() {}, error() {} };

for (const status of [403, 507]) {
  test(`a transaction that is rejected with ${status} does not make the backlog uncertain`, async () => {
    const responses = {
      begin: json({ status: "granted", fence: 7, attempts: 1, lease_ms: 600_000, downstream_key: "kvonce-1" }),
      complete: problem(status, "NOT_ALLOWED", "not_applied"),
      abandon: json({ status: "abandoned" }),
    };
    const { client, requests } = fakeClient((request) => responses[request.path.split("/")[3]]());
    const handler = (attempt) => attempt.stage({ then: [{ increment: { key: "k" } }] });
    const create = (options) => new ClusterConsumer(client, "c", { key: (m) => m.body, handler, logger, ...options });
    assert.equal((await create({ rerunnable: true }).attempt({ body: "a" })).status, "waiting");
    const consumer = create({ idempotencyWindowMs: 0 });
    for (const body of ["b", "c"]) await assert.rejects(consumer.attempt({ body }), /transaction was rejected/);
    assert.equal(requests.filter(({ path }) => path.includes("/begin/")).length, 2);
  });
}

test("a key that the cluster rejects needs a dead letter", async () => {
  const { client } = fakeClient(problem(413, "KEY_TOO_LONG", "not_applied"));
  for (const key of ["", "long"]) {
    await assert.rejects(client.once("c", key, assert.fail), { action: "retry", needsDeadLetter: true });
  }
});

timedTest("a message is acknowledged only after its effect is committed", async () => {
  const steps = [];
  const responses = {
    consumer: json({}),
    begin: json({ status: "granted", fence: 7, attempts: 1, lease_ms: 600_000, downstream_key: "kvonce-1" }),
    complete: after(100, () => {
      steps.push("committed");
      return json({ status: "processed", result: "", action: "ack" })();
    }),
  };
  const { client } = fakeClient((request) => responses[request.path.split("/")[3]](request));
  class OneMessage extends Source {
    async receive(loop) {
      const message = new BrokerMessage({ body: "a" });
      loop.add(new Lane(), { message, acknowledge: () => steps.push("acknowledged") });
      await aborted(loop.closing);
    }
  }
  const stop = new AbortController();
  setTimeout(() => stop.abort(), 10_000);
  const options = { key: (m) => m.body, handler: () => steps.push("handled"), rerunnable: true, logger };
  await new ClusterConsumer(client, "c", options).run(new OneMessage(), { signal: stop.signal });
  assert.deepEqual(steps, ["handled", "committed", "acknowledged"]);
});

function withKey(key, name = "c") {
  const { client } = fakeClient(() => assert.fail("the store is not needed"));
  return new ClusterConsumer(client, name, { key, handler: String, rerunnable: true, logger });
}

test("the key function can ask for a retry", async () => {
  const consumer = withKey(() => Promise.reject(new RetryLater("the schema registry is down")));
  assert.equal((await consumer.attempt({ body: "a" })).status, "waiting");
});

test("a BullMQ job without attemptsStarted gets a delay", async (t) => {
  const [start, moveToDelayed] = [Date.now(), t.mock.fn(() => Promise.resolve())];
  const work = processor(withKey(() => Promise.reject(new RetryLater())));
  await assert.rejects(work({ data: {}, opts: {}, moveToDelayed }), { name: "DelayedError" });
  assert.ok(moveToDelayed.mock.calls[0].arguments[0] > start);
});

test("a BullMQ job goes to the consumer of its name", async () => {
  const withoutKey = (name) => withKey(() => undefined, name); // Its dead letters name the consumer.
  const work = processor({ debit: withoutKey("debits"), attempt: withoutKey("attempts") });
  await assert.rejects(work({ name: "debit", data: {}, opts: {} }), /kvonce-consumer: debits/);
  await assert.rejects(work({ name: "attempt", data: {}, opts: {} }), /kvonce-consumer: attempts/);
});

test("a BullMQ job with another name fails, and is kept", async () => {
  const work = processor({ debit: withKey(String) });
  for (const name of ["refund", "constructor"]) {
    const job = { name, data: {}, opts: { removeOnFail: true } };
    await assert.rejects(work(job), { name: "Error", message: `no consumer for the job name ${name}` });
    assert.equal(job.opts.removeOnFail, false);
  }
});

test("bad consumers for BullMQ's job names are rejected", () => {
  const consumer = withKey(String);
  for (const [consumers, message] of [
    [undefined, /needs a consumer/],
    [{}, /needs a consumer/],
    [[consumer], /needs a consumer/],
    [new Map([["debit", consumer]]), /needs a consumer/],
    [{ debit: undefined }, /"debit" must be a consumer/],
    [{ debit: consumer, refund: withKey(String) }, /"debit" and "refund" share the consumer name "c"/],
  ]) {
    assert.throws(() => processor(consumers), { code: "INVALID_ARGUMENT", message });
  }
});

test("a BullMQ replay with a name ignores the other jobs", async () => {
  const consumer = withKey(String);
  const queue = { getJobs: async () => ["debit", "refund"].map((name) => ({ name, data: {} })) };
  assert.deepEqual((await replay(consumer, queue)).skipped, { unlabeled: 2 });
  assert.deepEqual((await replay(consumer, queue, { name: "debit" })).skipped, { unlabeled: 1 });
  await assert.rejects(replay(consumer, queue, { name: 1 }), /name must be a string/);
  await assert.rejects(replay(consumer, queue, { names: "debit" }), /valid fields: name, readmit, unlabeled/);
});

async function isRejected(consumer, message, reason) {
  const error = await consumer.identify(new BrokerMessage(message)).then(() => undefined, (cause) => cause);
  if (error) assert.match(error.message, reason);
  return error !== undefined;
}

test("only a key that comes from a large number is rejected", async () => {
  for (const [expected, body, headers] of [
    [true, '{"id": 1152921504606846977}', {}],
    [true, '{"id": 11529215046068469770000001}', {}],
    [true, "{}", { id: -(2 ** 60) }],
    [false, '{"id": "1152921504606847000", "next": "1152921504606847001"}', {}],
    [false, "{}", { id: "1152921504606847000", nanoseconds: 2 ** 61 }],
    [false, '{"next": "1152921504606846977"}', { id: "1152921504606846976" }],
    [false, "{}", { id: Number.MAX_SAFE_INTEGER }],
    [false, "{}", { id: "<20270110065915.123456789E23@mail.example.com>" }], // Postfix's message ID
  ]) {
    const consumer = withKey((m) => `order/${m.json().id ?? headers.id}`);
    assert.equal(await isRejected(consumer, { body, properties: { headers } }, /rounded/), expected, body);
  }
});

test("a rounded number is rejected after its conversion to a bigint", async () => {
  const consumer = withKey((m) => BigInt(m.json()));
  const cases = [[`"${"9".repeat(400)}"`, false], [`"${2n ** 60n}"`, false], ["1234567890123456789", true]];
  for (const [body, expected] of cases) assert.equal(await isRejected(consumer, { body }, /rounded/), expected, body);
});

test("a key from a missing field is rejected", async () => {
  const consumer = withKey((m) => `${m.json().id}`);
  for (const [body, expected] of [["{}", true], ['{"id": null}', true], ['{"id": "user/null"}', false]]) {
    assert.equal(await isRejected(consumer, { body }, /missing field/), expected, body);
  }
});

test("once rejects a key that other messages would share", async () => {
  const { client } = fakeClient(() => assert.fail("the store is not needed"));
  const body = '{"id": 1152921504606846977}';
  for (const key of [`${undefined}`, `${undefined}-${null}`, `${{}}`, `order/${JSON.parse(body).id}`]) {
    const expected = { code: "INVALID_ARGUMENT", needsDeadLetter: true, message: /other messages would share/ };
    await assert.rejects(client.once("c", key, assert.fail, { body }), expected);
  }
});
