// Tests of the sources, the publishers and ClusterConsumer against real servers. TestSDKCases in
// tests/sql/brokers starts the servers. Faults are in the conformance suite.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { randomBytes, randomUUID } from "node:crypto";
import { once } from "node:events";
import { createServer as createHttpServer } from "node:http";
import { createServer } from "node:net";
import { after, test } from "node:test";
import { setTimeout } from "node:timers/promises";

import amqplib from "amqplib";
import kafkajs from "kafkajs";
import KafkaBroker from "kafkajs/src/broker/index.js";
import { Client, ClusterConsumer, GiveUp, NotSent, RetryLater, SqlConsumer, SqlInbox, SqlOutbox } from "kvonce";
import { RabbitPublisher, RabbitSource } from "kvonce/rabbitmq";
import pg from "pg";

// With the argument --confluent, KafkaJS only prepares and inspects the topics.
const IS_CONFLUENT = process.argv.includes("--confluent");
const { KafkaPublisher, KafkaSource } = await import(IS_CONFLUENT ? "kvonce/confluent-kafka" : "kvonce/kafka");
const adapted = (config) => (IS_CONFLUENT ? { "bootstrap.servers": config.brokers.join() } : config);

const KAFKA = { brokers: [process.env.KVONCE_TEST_KAFKA], logLevel: kafkajs.logLevel.NOTHING };
const WORKER = `amqp://worker:worker@${process.env.KVONCE_TEST_RABBITMQ}`;
const MONTH_MS = 30 * 86_400_000;

const pool = new pg.Pool();
const client = new Client({ endpoints: process.env.KVONCE_TEST_HTTP, timeoutMs: 60_000 });
const kafka = new kafkajs.Kafka({ ...KAFKA, retry: { retries: 10 } });
const createPartitioner = kafkajs.Partitioners.DefaultPartitioner;
const [admin, producer] = [kafka.admin(), kafka.producer({ createPartitioner })];
const amqp = await amqplib.connect(WORKER.replaceAll("worker", "admin"));
const channel = await amqp.createConfirmChannel();
await Promise.all([admin.connect(), producer.connect(), new SqlInbox("postgres", "any").createSchema(pool)]);
after(() => Promise.all([pool.end(), client.close(), admin.disconnect(), producer.disconnect(), amqp.close()]));

const newName = () => `ts-${randomUUID()}`;
const text = (headers) => Object.fromEntries(Object.entries(headers).map(([name, value]) => [name, `${value}`]));

async function eventually(condition) {
  for (const deadline = Date.now() + 120_000; !(await condition()); await setTimeout(50)) assert.ok(Date.now() < deadline);
}

async function newKafka(numPartitions = 1, configEntries = []) {
  const [name, dead] = [newName(), newName()];
  const topics = [{ topic: name, numPartitions }, { topic: dead, numPartitions: 1, configEntries }];
  await admin.createTopics({ topics, waitForLeaders: false });
  await eventually(() => admin.fetchTopicOffsets(dead).then(() => admin.fetchTopicOffsets(name)).catch(() => false));
  const read = async (topic) => {
    const total = (await admin.fetchTopicOffsets(topic)).reduce((sum, { high }) => sum + Number(high), 0);
    const [reader, records] = [kafka.consumer({ groupId: newName(), maxWaitTimeInMs: 50 }), []];
    await reader.subscribe({ topics: [topic], fromBeginning: true });
    await reader.run({ eachMessage: ({ partition, message }) => records.push({ partition, ...message }) });
    await eventually(() => records.length === total).finally(() => reader.disconnect());
    return records;
  };
  const publish = (bodies, { headers, to = name, ageMs = 0, partition = 0 } = {}) => {
    const timestamp = `${Date.now() - ageMs}`;
    const messages = bodies.map((value) => ({ key: "account", value, headers, partition, timestamp }));
    return producer.send({ topic: to, messages });
  };
  const source = (topic = name, deadLetterTopic = dead, options = {}) =>
    new KafkaSource(adapted(KAFKA), { groupId: name, topics: [topic], deadLetterTopic, ...options });
  const letters = async () => (await read(dead)).map(({ value, headers }) => [`${value}`, text(headers)]);
  return { name, dead, read, publish, source, letters };
}

async function newRabbit(settings = {}, deadSettings = {}) {
  const [name, dead] = [newName(), newName()];
  await channel.assertQueue(name, { arguments: { "x-queue-type": "quorum", ...settings } });
  await channel.assertQueue(dead, { arguments: deadSettings });
  const read = async (queue) => {
    const [reader, messages] = [await amqp.createChannel(), []];
    for (let message; (message = await reader.get(queue)); ) messages.push(message);
    await reader.close();
    return messages;
  };
  const publish = (bodies, { to = name, ageMs = 0, ...properties } = {}) => {
    const timestamp = Math.floor((Date.now() - ageMs) / 1000);
    for (const body of bodies) channel.sendToQueue(to, Buffer.from(body), { timestamp, ...properties });
    return channel.waitForConfirms();
  };
  const source = (queue = name, deadLetterQueue = dead, options = {}) =>
    new RabbitSource({ url: WORKER, queue, deadLetterQueue, ...options });
  const letters = async () => (await read(dead)).map(({ content, properties }) => [`${content}`, properties.headers]);
  return { name, dead, read, publish, source, letters };
}

/** The body of a message is its key. `errors` has the errors to throw, by body. */
function newWorker(name, store = "sql", own = {}) {
  const worker = { errors: {}, handled: [], decisions: [], log: "" };
  const write = (line) => (worker.log += `${line}\n`);
  const options = {
    key: (message) => message.body,
    handler(_, message) {
      if (worker.errors[message.body]) throw worker.errors[message.body];
      worker.handled.push(message);
    },
    backoffMs: [10, 100],
    observer: (_, decision) => worker.decisions.push(decision),
    logger: { info: write, warn: write, error: write },
    ...own,
  };
  worker.consumer =
    store === "sql"
      ? new SqlConsumer(new SqlInbox("postgres", name), pool, options)
      : new ClusterConsumer(client, name, { rerunnable: own.idempotencyWindowMs === undefined, ...options });
  worker.bodies = () => worker.handled.map(({ body }) => `${body}`);
  worker.runWhile = async (source, work) => {
    const stop = new AbortController();
    await Promise.all([worker.consumer.run(source, { signal: stop.signal }), work().finally(() => stop.abort())]);
  };
  worker.runUntil = (source, body) => worker.runWhile(source, () => eventually(() => worker.bodies().includes(body)));
  return worker;
}

export { admin, event, eventually, KAFKA, newKafka, newName, newWorker, pool, producer, untilCommitted };

const report = (applied, duplicates, skipped) => ({ applied, duplicates, skipped });

for (const [kind, newBroker] of Object.entries({ Kafka: newKafka, RabbitMQ: newRabbit })) {
  for (const store of ["sql", "cluster"]) {
    test(`a dead letter is labeled and replayed under its original key on ${kind} with ${store}`, async () => {
      const { name, publish, source, letters } = await newBroker();
      const worker = newWorker(name, store, { key: (m) => `${m.body}` && `${m.topic}/${m.offset}/${m.body}` });
      worker.errors.bad = new GiveUp("line\nbreak");
      await publish(["first", "bad", "", "last"], { headers: { trace: "t", "kvonce-code": "OLD" } });
      await worker.runUntil(source(), "last");
      const [[body, headers], [, keyless]] = await letters();
      assert.deepEqual([body, headers.trace, headers["kvonce-consumer"]], ["bad", "t", name]);
      assert.deepEqual([headers["kvonce-code"], keyless["kvonce-code"]], ["DEAD", "INVALID_ARGUMENT"]);
      assert.match(headers["kvonce-reason"], /GiveUp: line break/);

      worker.errors = {};
      assert.deepEqual(await worker.consumer.replay(source()), report(0, 0, { invalid: 1, rejected: 1 }));
      assert.deepEqual(await worker.consumer.replay(source(), { readmit: true }), report(1, 0, { invalid: 1 }));
      assert.deepEqual(await worker.consumer.replay(source()), report(0, 0, { invalid: 1 }));
      assert.deepEqual(worker.handled.at(-1).headers, { trace: "t" });
      assert.equal(new Set(worker.decisions.map(({ key }) => key).filter((key) => key.endsWith("bad"))).size, 1);
    });

    test(`a replay skips foreign, unlabeled and old letters on ${kind} with ${store}`, async () => {
      const { name, dead: to, publish, source } = await newBroker();
      const { consumer, bodies } = newWorker(name, store);
      await consumer.attempt({ body: "known" });
      const own = { "kvonce-consumer": name, "kvonce-reason": "failed" };
      await publish(["foreign"], { to, headers: { ...own, "kvonce-consumer": "other" } });
      await publish(["elsewhere"], { to, headers: { ...own, "kvonce-topic": "other", "kvonce-queue": "other" } });
      await publish(["unlabeled"], { to });
      await publish(["old", "known"], { to, headers: own, ageMs: MONTH_MS });
      await publish(["expired"], { to, headers: { ...own, "kvonce-code": "CONFLICT" } });
      assert.deepEqual(await consumer.replay(source()), report(0, 1, { other_consumer: 2, too_old: 2, unlabeled: 1 }));
      assert.equal((await consumer.replay(source(), { unlabeled: true })).applied, 1);
      assert.deepEqual(bodies(), ["known", "unlabeled"]);
    });
  }

  test(`a replay does not guess a key that depends on the origin on ${kind}`, async () => {
    const { name, dead: to, publish, source } = await newBroker();
    await publish(["a"], { to });
    const { consumer } = newWorker(name, "sql", { key: (m) => `${m.topic}/${m.offset}` });
    assert.deepEqual(await consumer.replay(source(), { unlabeled: true }), report(0, 0, { invalid: 1 }));
  });

  test(`an uncertain message is dead-lettered and not replayed on ${kind}`, async () => {
    const { name, publish, source } = await newBroker();
    const worker = newWorker(name, "cluster", { idempotencyWindowMs: 0 });
    worker.errors.unknown = new RetryLater("timed out");
    await publish(["unknown", "last"]);
    await worker.runUntil(source(), "last");
    worker.errors = {};
    assert.deepEqual(await worker.consumer.replay(source(), { readmit: true }), report(0, 0, { uncertain: 1 }));
  });

  test(`a stop acknowledges only what is finished on ${kind}`, async () => {
    const { name, publish, source } = await newBroker();
    const [worker, successor] = [newWorker(name, "sql", { maxAttempts: 1 }), newWorker(name)];
    worker.errors.b = new RetryLater();
    await publish(["a", "b", "c"]);
    await worker.runWhile(source(), () => eventually(() => worker.decisions.length > 25)); // above RabbitMQ's limit
    await successor.runUntil(source(), "c");
    assert.deepEqual([worker.bodies(), successor.decisions.map(({ key }) => key)], [["a"], ["b", "c"]]);
  });

  test(`a missing source or target is a configuration error on ${kind}`, async () => {
    const { name, source } = await newBroker();
    for (const wrong of [source("missing"), source(name, "missing")]) {
      await assert.rejects(newWorker(name).consumer.run(wrong), { code: "INVALID_OPTION", message: /does not exist/ });
    }
  });
}

test("a wrong database or virtual host is a configuration error", async () => {
  const { name, dead, source } = await newRabbit();
  await assert.rejects(newWorker(name).consumer.run(source(name, dead, { url: `${WORKER}/missing` })), /virtual host/);
  const [inbox, missing] = [new SqlInbox("postgres", name), new pg.Pool({ database: "missing" })];
  await assert.rejects(new SqlConsumer(inbox, missing, { key: String, handler: String }).run(source()), /"missing"/);
});

const untilCommitted = (name, offset) =>
  eventually(async () => (await admin.fetchOffsets({ groupId: name, topics: [name] }))[0].partitions[0].offset === offset);

test("a topic that is created again is read from the start", async () => {
  const { name, publish, source } = await newKafka();
  const [worker, bodies] = [newWorker(name), ["c", "d", "e", "f"]];
  await publish(["a", "b"]);
  await worker.runWhile(source(), async () => {
    await untilCommitted(name, "2");
    await admin.deleteTopics({ topics: [name] });
    await eventually(() => admin.createTopics({ topics: [{ topic: name }], waitForLeaders: false }).catch(() => false));
    await eventually(() => publish(bodies).catch(() => false));
    await eventually(() => bodies.every((body) => worker.bodies().includes(body)));
  });
});

/** Blocks the event loop, so that no consumer in this process sees the topic while it is missing. */
function recreateUnnoticed(topic, bodies) {
  const script = `
    import { setTimeout } from "node:timers/promises";
    import kafkajs from "kafkajs";
    const [config, topic, bodies] = JSON.parse(process.argv[1]);
    const kafka = new kafkajs.Kafka(config);
    const [admin, producer] = [kafka.admin(), kafka.producer({ allowAutoTopicCreation: false })];
    const retry = async (work) => { while (!(await work().catch(() => false))) await setTimeout(50); };
    await Promise.all([admin.connect(), producer.connect(), setTimeout(500)]); // A running fetch ends.
    await admin.deleteTopics({ topics: [topic], timeout: 30_000 });
    await retry(async () => !(await admin.listTopics()).includes(topic));
    await admin.createTopics({ topics: [{ topic, numPartitions: 1 }], waitForLeaders: false, timeout: 30_000 });
    await retry(() => producer.send({ topic, messages: bodies.map((value) => ({ value })) }));
    process.exit();`;
  const args = ["--input-type=module", "-e", script, JSON.stringify([{ ...KAFKA, retry: { retries: 10 } }, topic, bodies])];
  const { status, stderr } = spawnSync(process.execPath, args, { timeout: 120_000 });
  assert.equal(status, 0, `${stderr}`);
}

for (const bodies of [["c"], ["c", "d"], ["c", "d", "e", "f"]]) {
  test(`a topic that is created again between fetches is read in order, up to offset ${bodies.length}`, async () => {
    const { name, publish, source } = await newKafka();
    const worker = newWorker(name);
    await publish(["a", "b"]);
    await worker.runWhile(source(), async () => {
      await untilCommitted(name, "2");
      recreateUnnoticed(name, bodies);
      await eventually(() => worker.bodies().includes(bodies.at(-1)));
    });
    assert.deepEqual(worker.bodies(), ["a", "b", ...bodies]);
  });
}

/** Calls `stall` with the first offset of each commit, just before the library sends it. */
async function beforeCommits(t, stall) {
  if (IS_CONFLUENT) {
    const { prototype } = (await import("@confluentinc/kafka-javascript")).default.KafkaConsumer;
    const { commit } = prototype;
    return t.mock.method(prototype, "commit", function (offsets) {
      stall(`${offsets[0].offset}`);
      return commit.call(this, offsets);
    });
  }
  const { offsetCommit } = KafkaBroker.prototype;
  return t.mock.method(KafkaBroker.prototype, "offsetCommit", async function (request) {
    stall(`${request.topics[0].partitions[0].offset}`);
    const response = await offsetCommit.call(this, request);
    await setTimeout(1000); // A slow response lets a fetch notice the new topic first.
    return response;
  });
}

test("a stalled commit that reaches a recreated topic is undone", async (t) => {
  const { name, publish, source } = await newKafka();
  const [worker, bodies] = [newWorker(name), ["c", "d", "e", "f"]];
  let recreated = false;
  await beforeCommits(t, (offset) => {
    if (recreated || offset !== "2") return;
    recreated = true;
    recreateUnnoticed(name, bodies);
  });
  await publish(["a", "b"]);
  await worker.runWhile(source(), () => eventually(() => worker.bodies().includes("f")));
  assert.deepEqual(worker.bodies(), ["a", "b", ...bodies]);
});

test("sources that would lose messages are rejected", async () => {
  const compacted = await newKafka(1, [{ name: "cleanup.policy", value: "compact" }]);
  // Confluent's client cannot read the settings of a topic.
  if (!IS_CONFLUENT) await assert.rejects(newWorker("any").consumer.run(compacted.source()), /compacted/);
  await assert.rejects(newWorker("any").consumer.run((await newRabbit({ "x-queue-type": "stream" })).source()), /stream/);
});

test("a failing partition does not delay another", async () => {
  const { name, publish, source } = await newKafka(2);
  const bodies = [0, 1].map((partition) => Array.from({ length: 30 }, (_, n) => `${partition}-${n}`));
  const worker = newWorker(name, "sql", { key: (m) => `${m.body}`.trim() });
  const padded = (body) => body.padEnd(400_000); // so that the first partition pauses
  worker.errors[padded("0-0")] = new RetryLater();
  for (const partition of [0, 1]) for (const body of bodies[partition]) await publish([padded(body)], { partition });
  await worker.runWhile(source(), async () => {
    await eventually(() => worker.handled.length === 30);
    worker.errors = {};
    await eventually(() => worker.handled.length === 60);
  });
  assert.deepEqual(worker.bodies().map((body) => body.trim()), [...bodies[1], ...bodies[0]]);
});

test("aborted records are skipped", async (t) => {
  const { name, publish, source } = await newKafka();
  const begin = async (value, key) => {
    const own = kafka.producer({ transactionalId: newName(), idempotent: true, createPartitioner });
    t.after(() => own.disconnect());
    await own.connect();
    const transaction = await own.transaction();
    await transaction.send({ topic: name, messages: [{ key, value }] });
    return transaction;
  };
  const [outer, inner, committed] = [await begin("outer"), await begin("inner", Buffer.alloc(4)), await begin("kept")];
  await inner.abort();
  await outer.abort();
  await committed.commit();
  await publish(["last"]);
  const worker = newWorker(name);
  await worker.runUntil(source(), "last");
  assert.deepEqual(worker.bodies(), ["kept", "last"]);
});

test("a commit passes a marker but no unfinished record", async (t) => {
  const { name, source } = await newKafka();
  const own = kafka.producer({ transactionalId: name, idempotent: true, createPartitioner });
  t.after(() => own.disconnect());
  await own.connect();
  const transact = async (end, ...values) => {
    const transaction = await own.transaction();
    await transaction.send({ topic: name, messages: values.map((value) => ({ value })) });
    await transaction[end]();
  };
  const [worker, emitWarning] = [newWorker(name), t.mock.method(process, "emitWarning")];
  worker.errors.b = new RetryLater();
  await transact("commit", "a", "b");
  await worker.runWhile(source(), async () => {
    await untilCommitted(name, "1");
    worker.errors = {};
    await untilCommitted(name, "3");
    await transact("abort", "c");
    await untilCommitted(name, "5");
  });
  assert.doesNotMatch(emitWarning.mock.calls.map((call) => call.arguments[0]).join(), /KafkaJS lacks/);
});

test("tombstones are skipped, but empty values are not", async () => {
  const { name, dead, publish, source, letters } = await newKafka();
  const worker = newWorker(name);
  await publish([null, "", "a", null]);
  await worker.runWhile(source(name, dead, { skipTombstones: true }), () => untilCommitted(name, "4"));
  assert.deepEqual([worker.bodies(), new Set((await letters()).map(([body]) => body))], [["a"], new Set([""])]);
});

test("a replay skips tombstones", async () => {
  const { name, dead, publish, source } = await newKafka();
  await publish([null, ""], { to: dead });
  const { skipped } = await newWorker(name).consumer.replay(source(name, dead, { skipTombstones: true }));
  assert.deepEqual(skipped, { unlabeled: 1 });
});

test("a denied group is an error that names the permission", async (t) => {
  const config = { ...KAFKA, brokers: [process.env.KVONCE_TEST_DENYING_KAFKA] };
  const [name, dead, ownAdmin] = [newName(), newName(), new kafkajs.Kafka(config).admin()];
  t.after(() => ownAdmin.disconnect());
  await ownAdmin.createTopics({ topics: [name, dead].map((topic) => ({ topic, numPartitions: 1 })) });
  const source = new KafkaSource(adapted(config), { groupId: "denied", topics: [name], deadLetterTopic: dead });
  const { consumer } = newWorker(name);
  await assert.rejects(consumer.replay(source), { message: /Read permission on the group "denied\.replay\./ });
});

test("a dead letter near the size limit loses labels", async () => {
  const { name, publish, source, letters } = await newKafka(1, [{ name: "max.message.bytes", value: "5200" }]);
  await publish([randomBytes(5000), "x".repeat(50_000), "last"]); // The second one fits only if it is compressed.
  await newWorker(name).runUntil(source(), "last");
  assert.deepEqual((await letters()).map(([, headers]) => Object.keys(headers).length), [1, 7]);
});

test("a header that KafkaJS cannot encode again does not block its partition", async () => {
  const { name, publish, source, letters } = await newKafka();
  await publish(["", "last"], { headers: { constructor: "c" } });
  await newWorker(name).runUntil(source(), "last");
  await newWorker(newName()).runUntil(source("null-value"), "last");
  assert.equal((await letters()).length, 2);
});

test("a message is kept until its dead letter is confirmed", async () => {
  const { name, dead, publish, source, read } = await newRabbit({}, { "x-max-length": 1, "x-overflow": "reject-publish" });
  await publish(["full"], { to: dead });
  await publish(["", "last"], { expiration: "600000", userId: "admin" });
  const worker = newWorker(name);
  await worker.runWhile(source(), async () => {
    await eventually(() => worker.log.includes("length limit"));
    assert.deepEqual(worker.handled, []);
    await channel.get(dead, { noAck: true });
    await eventually(() => worker.handled.length > 0);
  });
  const [{ properties }] = await read(dead);
  assert.deepEqual([properties.expiration, properties.headers["kvonce-user-id"]], [undefined, "admin"]);
});

test("the source reconnects after the consumer timeout", async () => {
  const { name, dead, publish, source } = await newRabbit({ "x-consumer-timeout": 1000 });
  const worker = newWorker(name);
  worker.errors.a = new RetryLater();
  await publish(["a", "b"]);
  await worker.runWhile(source(name, dead, { maxRedeliveries: null }), async () => {
    await eventually(() => worker.log.includes("reconnecting to RabbitMQ"));
    worker.errors = {};
    await eventually(() => worker.handled.length === 2);
  });
  assert.deepEqual(worker.bodies(), ["a", "b"]);
});

// RabbitMQ 4.3 cancels a consumer that has timed out, as all versions do when its queue is deleted.
test("the source reconnects after the broker cancels it", async () => {
  const { name, publish, source } = await newRabbit({ "x-queue-type": "classic" });
  const worker = newWorker(name);
  worker.errors.a = new RetryLater();
  await publish(["a"]);
  await worker.runWhile(source(), async () => {
    await eventually(() => worker.decisions.length > 0);
    await channel.deleteQueue(name);
    await channel.assertQueue(name);
    await publish(["b"]);
    await eventually(() => worker.handled.length > 0);
  });
});

test("a key from a 64-bit header is dead-lettered", async () => {
  const { name, publish, source } = await newRabbit();
  const worker = newWorker(name, "sql", { key: (m) => m.headers.id });
  for (const n of [1n, 2n]) await publish(["a"], { headers: { id: { "!": "long", value: 2n ** 60n + n } } });
  await worker.runWhile(source(), () => eventually(() => worker.decisions.length === 2));
  assert.deepEqual(worker.decisions.map(({ status }) => status), ["dead_letter", "dead_letter"]);
  assert.match(worker.log, /rounded number.*as a string/);
});

test("failed replays do not reach the delivery limit", async () => {
  const { name, dead, publish, source, letters } = await newRabbit({}, { "x-queue-type": "quorum" });
  await publish(["a"], { to: dead, headers: { "kvonce-consumer": name, "kvonce-reason": "failed" } });
  const down = new SqlConsumer(new SqlInbox("postgres", name), new pg.Pool({ host: "/nonexistent" }), {
    key: (message) => message.body,
    handler: String,
  });
  for (let i = 0; i < 25; i++) {
    await eventually(async () => (await letters()).length > 0); // This is another delivery.
    await down.replay(source(), { readmit: true }).catch(String);
  }
  const worker = newWorker(name);
  await eventually(async () => (await worker.consumer.replay(source())).applied === 1);
  assert.deepEqual([worker.bodies(), worker.handled[0].headers], [["a"], {}]);
});

test("a replay skips a key that a URL cannot contain", async () => {
  const { name, dead: to, publish, source } = await newRabbit();
  const { consumer } = newWorker(name, "cluster");
  await consumer.attempt({ body: "known" });
  await publish([".", "..", "last"], { to, headers: { "kvonce-consumer": name, "kvonce-reason": "failed" } });
  assert.deepEqual(await consumer.replay(source(), { readmit: true }), report(1, 0, { invalid: 2 }));
});

test("odd headers block neither a queue nor a replay", async () => {
  const { name, publish, source } = await newRabbit();
  const worker = newWorker(name);
  worker.errors.odd = new GiveUp();
  const numbers = Array(9000).fill({ "!": "float", value: 0.5 });
  await publish(["odd"], { headers: { numbers, "x-death": [null], table: { text: "x".repeat(14_000) } } });
  await publish(["last"]);
  await worker.runUntil(source(), "last");
  worker.errors = {};
  assert.equal((await worker.consumer.replay(source(), { readmit: true })).applied, 1);
  assert.equal(worker.handled.at(-1).properties.headers.table.text.length, 14_000);
});

test("a rejected token stops the consumer before it subscribes", async (t) => {
  const body = JSON.stringify({ code: "NOT_ALLOWED", outcome: "not_applied", message: "denied" });
  const server = createHttpServer((_, response) => response.writeHead(403).end(body)).listen(0, "127.0.0.1");
  await once(server, "listening");
  const denied = new Client({ endpoints: `http://127.0.0.1:${server.address().port}` });
  t.after(() => denied.close().then(() => server.close()));
  const consumer = new ClusterConsumer(denied, "c", { key: String, handler: String, rerunnable: true });
  await assert.rejects(consumer.run((await newRabbit()).source("missing")), { code: "NOT_ALLOWED" });
});

test("restarts do not reach the delivery limit", async () => {
  const { name, dead, publish, source, letters } = await newRabbit({ "x-delivery-limit": 4 });
  const [worker, limited] = [newWorker(name), source(name, dead, { maxRedeliveries: 1 })];
  worker.errors.a = new RetryLater();
  await publish(["a", "b", "c"]);
  for (let restarts = 0; restarts < 2; restarts++, worker.decisions = []) {
    await worker.runWhile(limited, () => eventually(() => worker.decisions.length > 2));
  }
  await worker.runWhile(limited, () => eventually(async () => (await letters()).length === 3));
  worker.errors = {};
  assert.deepEqual(await worker.consumer.replay(source()), report(3, 0, {}));
});

test("a letter that RabbitMQ moved has its original route", async () => {
  const { dead, publish, source, letters } = await newRabbit();
  const to = newName();
  await channel.assertQueue(to, { messageTtl: 0, deadLetterExchange: "", deadLetterRoutingKey: dead });
  await publish(["a"], { to });
  await eventually(async () => (await letters()).length > 0);
  const { consumer, decisions } = newWorker(to, "sql", { key: (m) => m.topic });
  assert.deepEqual(await consumer.replay(source(to)), report(0, 0, { unlabeled: 1 }));
  assert.deepEqual(await consumer.replay(source(to), { unlabeled: true }), report(1, 0, {}));
  assert.equal(decisions[0].key, to);
});

function event(topic, orderKey) {
  const headers = { "Content-Type": "text/plain" };
  return { key: "k", topic, orderKey, headers, allHeaders: { ...headers, "Idempotency-Key": "k" }, body: Buffer.of() };
}

test("the Kafka publisher partitions as Go does", async (t) => {
  const [{ name, read }, expected] = [await newKafka(7), JSON.parse(process.env.KVONCE_TEST_PARTITIONS)];
  const publisher = new KafkaPublisher(adapted(KAFKA));
  t.after(() => publisher.close());
  await assert.rejects(publisher.publish(event("missing")));
  await Promise.all(Object.keys(expected).map((key) => publisher.publish(event(name, key))));
  const records = await read(name);
  assert.deepEqual(Object.fromEntries(records.map(({ key, partition }) => [key, partition])), expected);
  assert.deepEqual([records[0].value, text(records[0].headers)["Idempotency-Key"]], [Buffer.of(), "k"]);
});

test("events and dead letters survive a leader election", async (t) => {
  const config = { ...KAFKA, brokers: [process.env.KVONCE_TEST_ELECTING_KAFKA] }; // rejects each topic's first request
  const [name, dead] = [newName(), newName()];
  const [ownAdmin, publisher] = [new kafkajs.Kafka(config).admin(), new KafkaPublisher(adapted(config))];
  t.after(() => Promise.all([ownAdmin.disconnect(), publisher.close()]));
  await ownAdmin.createTopics({ topics: [name, dead].map((topic) => ({ topic, numPartitions: 1 })) });
  const size = async (topic) => Number((await ownAdmin.fetchTopicOffsets(topic))[0].high);

  const publish = (key) => publisher.publish(event(name, key));
  const retryUnconfirmed = (key) => (error) => (error.message.includes("no offset") ? publish(key) : Promise.reject(error));
  await Promise.all(["a", "b", "c"].map((key) => publish(key).catch(retryUnconfirmed(key))));
  assert.equal(await size(name), 3);

  await publisher.publish({ ...event(name), body: Buffer.from("last") }); // The empty bodies are invalid keys.
  const source = new KafkaSource(adapted(config), { groupId: name, topics: [name], deadLetterTopic: dead });
  await newWorker(name).runUntil(source, "last");
  assert.ok((await size(dead)) >= 3);
});

test("a deleted topic does not stop the Kafka publisher", async (t) => {
  const [{ name, dead }, publisher] = [await newKafka(), new KafkaPublisher(adapted(KAFKA))];
  t.after(() => publisher.close());
  await publisher.publish(event(dead));
  await admin.deleteTopics({ topics: [dead] });
  await eventually(() => publisher.publish(event(dead)).then(() => false, () => true));
  await eventually(() => publisher.publish(event(name)).then(() => true, () => false));
});

test("the RabbitMQ publisher needs a queue", async (t) => {
  const { name, read } = await newRabbit();
  const publisher = new RabbitPublisher({ url: WORKER, exchange: "", allowUnroutable: (e) => e.topic === "optional" });
  t.after(() => publisher.close());
  await assert.rejects(publisher.publish(event("missing")), /NO_ROUTE/);
  await publisher.publish(event("optional"));
  await publisher.publish(event(name));
  const [{ properties: sent }] = await read(name);
  assert.deepEqual([sent.messageId, sent.contentType, sent.deliveryMode], ["k", "text/plain", 2]);
});

test("a relay keeps its events while the broker is down, and warns of an unknown result", async (t) => {
  const server = createServer((socket) => socket.destroy()).listen(0, "127.0.0.1");
  t.after(() => server.close());
  await once(server, "listening");
  const address = `127.0.0.1:${server.address().port}`;
  const emitWarning = t.mock.method(process, "emitWarning", () => undefined);
  const warned = () => emitWarning.mock.calls.some((call) => `${call.arguments[0]}`.includes("type number"));
  for (const [publisher, kept] of [
    [new KafkaPublisher(adapted({ ...KAFKA, brokers: [address] })), 1],
    [new RabbitPublisher({ url: `amqp://${address}`, exchange: "" }), 1],
    [{ publish: () => Promise.resolve(1), close() {} }, 0],
  ]) {
    const [outbox, stop, db] = [new SqlOutbox("postgres", newName()), new AbortController(), await pool.connect()];
    await outbox.createSchema(pool);
    await db.query("BEGIN");
    await outbox.add(db, { key: "k", topic: "t" });
    await db.query("COMMIT").finally(() => db.release());
    const relay = outbox.relay(pool, publisher.publish, { signal: stop.signal });
    await eventually(async () => (kept ? (await outbox.status(pool)).failing : warned())).finally(() => stop.abort());
    await relay.finally(() => publisher.close());
    assert.equal((await outbox.status(pool)).events, kept);
  }
});

test("RetryLater does not count in the cluster", async () => {
  for (const idempotencyWindowMs of [undefined, 0, 3_600_000]) {
    const { consumer, errors, decisions } = newWorker(newName(), "cluster", { maxAttempts: 2, idempotencyWindowMs });
    for (const error of [...Array(3).fill(new RetryLater("down", { notSent: true })), new NotSent(), new NotSent()]) {
      errors.a = error;
      await consumer.attempt({ body: "a" });
    }
    assert.deepEqual(decisions.map(({ status }) => status), ["waiting", "waiting", "waiting", "failed", "dead_letter"]);
  }
});

test("readmitting does not undo an operator's verdict", async () => {
  const name = newName();
  const { consumer, errors } = newWorker(name, "cluster", { idempotencyWindowMs: 0 });
  const operate = (call, fields) =>
    fetch(`${process.env.KVONCE_TEST_HTTP}/v1/inbox/${call}/${name}/a`, {
      method: "POST",
      headers: { "Content-Type": "application/json" },
      body: JSON.stringify(fields),
    });
  errors.a = new NotSent();
  await consumer.attempt({ body: "a" });
  delete errors.a;
  assert.ok((await operate("stop", {})).ok);
  await eventually(async () => (await operate("resolve", { verdict: "dead" })).ok);
  await consumer.readmit({ body: "a" });
  assert.equal((await consumer.attempt({ body: "a" })).code, "DEAD");
});

test("a message that crashes its worker is dead-lettered", async () => {
  const name = newName();
  const crash = `import { Client } from "kvonce";
    await new Client({ endpoints: process.env.KVONCE_TEST_HTTP }).once("${name}", "a", () => process.exit(9),
      { body: "a", rerunnable: true, leaseMs: 1000, waitMs: 60_000, maxCrashes: 2 });`;
  for (let n = 0; n < 2; n++) assert.equal(spawnSync("node", ["--input-type=module", "--eval", crash]).status, 9);
  const { consumer, decisions } = newWorker(name, "cluster", { maxCrashes: 2 });
  await eventually(async () => !(await consumer.attempt({ body: "a" })).retry);
  assert.match(decisions.at(-1).headers["kvonce-reason"], /crashes exhausted \(limit 2\)/);
  await consumer.readmit({ body: "a" });
  assert.equal((await consumer.attempt({ body: "a" })).status, "applied");
});

test("the crash limit needs one message at a time", async () => {
  const name = newName();
  const { consumer } = newWorker(name, "cluster", { maxCrashes: 1 });
  await assert.rejects(consumer.run(undefined, { concurrency: 2 }), /concurrency of 1/);
  const nested = client.once(name, "a", () => consumer.attempt({ body: "b" }), { rerunnable: true, maxCrashes: 1 });
  await assert.rejects(nested, /one message at a time/);
  assert.throws(() => new ClusterConsumer(client, name, { key: String, handler: String }), /rerunnable/);
});
