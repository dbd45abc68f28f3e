// Tests of kvonce/confluent-kafka against real servers. TestSDKCases runs this file with the argument
// --confluent, so that importing brokers.mjs also runs the shared cases with this adapter.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:net";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";

import library from "@confluentinc/kafka-javascript";
import kafkajs from "kafkajs";
import { GiveUp, RetryLater, SqlOutbox } from "kvonce";
import * as confluent from "kvonce/confluent-kafka";
import * as legacy from "kvonce/kafka";

import { admin, event, eventually, KAFKA, newKafka, newName, newWorker, pool, producer, untilCommitted } from "./brokers.mjs";

const CONFIG = { "bootstrap.servers": KAFKA.brokers.join() };
const MOVING = { "bootstrap.servers": process.env.KVONCE_TEST_MOVING_KAFKA };
const ADAPTERS = [
  { ...legacy, label: "KafkaJS", config: KAFKA },
  { ...confluent, label: "Confluent", config: CONFIG },
];

const sourceOf = ({ KafkaSource, config }, { name, dead }, groupId = name) =>
  new KafkaSource(config, { groupId, topics: [name], deadLetterTopic: dead });
const sourceWith = (config, topics) => sourceOf({ ...confluent, config: { ...CONFIG, ...config } }, topics);

function newPublisher(t, config) {
  const publisher = new confluent.KafkaPublisher({ ...CONFIG, ...config });
  t.after(() => publisher.close());
  return publisher;
}

async function runScript(script, input) {
  const args = ["--expose-gc", "--input-type=module", "--eval", script, JSON.stringify(input)];
  return (await promisify(execFile)(process.execPath, args, { timeout: 120_000, killSignal: "SIGKILL" })).stdout;
}

/** Creates topics on one of the emulated clusters. */
async function newTopicsAt(t, address, name = newName()) {
  const [dead, own] = [newName(), new kafkajs.Kafka({ ...KAFKA, brokers: [address] }).admin()];
  t.after(() => own.disconnect());
  await own.createTopics({ topics: [name, dead].map((topic) => ({ topic, numPartitions: 1 })) });
  return { name, dead, size: async () => Number((await own.fetchTopicOffsets(name))[0].high) };
}

for (const [first, second] of [ADAPTERS, ADAPTERS.toReversed()]) {
  test(`a stopped group and its replay switch from ${first.label} to ${second.label}`, async () => {
    const topics = await newKafka();
    const worker = newWorker(topics.name);
    worker.errors = { bad: new GiveUp(), worse: new GiveUp() };
    await topics.publish(["bad", "worse", "a"]);
    await worker.runUntil(sourceOf(first, topics), "a");
    worker.decisions = [];
    await topics.publish(["a", "b"]);
    await worker.runUntil(sourceOf(second, topics), "b");
    assert.deepEqual(worker.decisions.map(({ status }) => status), ["duplicate", "applied"]);
    for (const [adapter, body] of [[first, "bad"], [second, "worse"]]) {
      worker.errors[body] = undefined;
      const { applied, duplicates } = await worker.consumer.replay(sourceOf(adapter, topics), { readmit: true });
      assert.deepEqual([applied, duplicates, worker.bodies().at(-1)], [1, 0, body]);
    }
  });
}

/** Asserts that the records are pairs that differ only in their offset and time. */
function assertPairs(records, count) {
  const described = records.map(({ partition, key, value, headers }) =>
    JSON.stringify([key && partition, key, value, headers]), // A record without a key can go to any partition.
  );
  assert.deepEqual(described.toSorted(), [...new Set(described)].flatMap((each) => [each, each]).sort());
  assert.equal(records.length, 2 * count);
}

test("both adapters pass the same messages, and write the same dead letters", async () => {
  const [topics, { name: dead, read }] = [await newKafka(), await newKafka(7)];
  const values = [null, Buffer.of(), Buffer.of(0, 255, 0), Buffer.from("é")];
  const headers = { binary: values[2], empty: "", repeated: ["1", "", "3"], é: "é", 7: "number" };
  const messages = [{ value: "bare" }, ...values.flatMap((key) => values.map((value) => ({ key, value, headers })))];
  await producer.send({ topic: topics.name, messages });
  const seen = [[], []];
  for (const [i, adapter] of ADAPTERS.entries()) {
    for (const [name, count] of [[topics.name, messages.length], ["null-value", 2], ["name-not-utf8", 2]]) {
      const key = (message) => {
        // KafkaJS has null in `properties` where Confluent's client has an empty buffer.
        seen[i].push(name === topics.name ? message : { ...message, properties: undefined });
        throw new Error("no key");
      };
      const [worker, groupId] = [newWorker("same", "sql", { key }), newName()];
      const committed = async () => (await admin.fetchOffsets({ groupId, topics: [name] }))[0].partitions[0].offset;
      const finish = () => eventually(async () => (await committed()) === `${count}`);
      await worker.runWhile(sourceOf(adapter, { name, dead }, groupId), finish);
    }
  }
  assert.deepEqual(seen[1], seen[0]);
  assertPairs(await read(dead), messages.length + 4);
});

test("a relay sends the same records to the same partitions with either adapter", async () => {
  const { name: topic, read } = await newKafka(7);
  const outbox = new SqlOutbox("postgres", newName());
  await outbox.createSchema(pool);
  for (const { KafkaPublisher, config } of ADAPTERS) {
    const [publisher, stop, db] = [new KafkaPublisher(config), new AbortController(), await pool.connect()];
    await db.query("BEGIN");
    for (let n = 0; n < 20; n++) {
      const order = n % 2 ? { orderKey: `é-${n}` } : {};
      await outbox.add(db, { key: `key-${n}`, topic, body: Buffer.alloc(n), headers: { trace: "t" }, ...order });
    }
    await db.query("COMMIT").finally(() => db.release());
    const relay = outbox.relay(pool, publisher.publish, { signal: stop.signal });
    await eventually(async () => (await outbox.status(pool)).events === 0).finally(() => stop.abort());
    await relay.finally(() => publisher.close());
  }
  assertPairs(await read(topic), 20);
});

for (const codec of ["snappy", "zstd", "lz4"]) {
  test(`records are published, read and replayed with ${codec}`, async (t) => {
    const { name, source } = await newKafka(1, [{ name: "compression.type", value: codec }]);
    const [worker, publisher, bad] = [newWorker(name), newPublisher(t, { "compression.type": codec }), "bad".repeat(60)];
    worker.errors[bad] = new GiveUp();
    for (const body of [bad, "last"]) await publisher.publish({ ...event(name), body });
    await worker.runUntil(source(), "last");
    worker.errors = {};
    await worker.consumer.replay(source(), { readmit: true });
    assert.deepEqual(worker.bodies(), ["last", bad]);
  });
}

test("a report without an offset is no confirmation", async (t) => {
  const address = process.env.KVONCE_TEST_ELECTING_KAFKA; // rejects the first request, and accepts the next
  const { name, size } = await newTopicsAt(t, address);
  const publisher = newPublisher(t, { "bootstrap.servers": address, "batch.num.messages": 1 });
  const results = await Promise.allSettled(["a", "b", "c"].map((key) => publisher.publish(event(name, key))));
  assert.equal(results.filter(({ status }) => status === "fulfilled").length, await size());
  for (const { reason } of results) if (reason) assert.match(reason.message, /no offset/);
});

test("a publisher replaces a producer that has had a fatal error", async (t) => {
  const { name, dead } = await newKafka(1, [{ name: "max.message.bytes", value: "1000" }]);
  const publisher = newPublisher(t, { "enable.gapless.guarantee": true }); // makes a rejection fatal
  await assert.rejects(publisher.publish({ ...event(dead), body: Buffer.alloc(2000) }));
  await assert.rejects(publisher.publish(event(name)), /Fatal/);
  await publisher.publish(event(name));
});

test("events that each fit a topic do not fail as a batch", async (t) => {
  const { dead: topic, read } = await newKafka(1, [{ name: "max.message.bytes", value: "100000" }]);
  const { publish } = newPublisher(t, { "linger.ms": 500 });
  await Promise.all(Array.from({ length: 8 }, () => publish({ ...event(topic), body: Buffer.alloc(40_000) })));
  assert.equal((await read(topic)).length, 8);
});

test("settings cannot commit an unfinished record, or turn off confirmations", async (t) => {
  const topics = await newKafka();
  const unsafe = { acks: 0, "request.required.acks": 0, "delivery.report.only.error": true, dr_cb: false };
  const publisher = newPublisher(t, unsafe);
  for (const body of ["a", "b"]) await publisher.publish({ ...event(topics.name), body });
  const worker = newWorker(topics.name);
  worker.errors.b = new RetryLater();
  const source = sourceWith({ "enable.auto.commit": true, "enable.auto.offset.store": true }, topics);
  await worker.runWhile(source, () => untilCommitted(topics.name, "1"));
  await untilCommitted(topics.name, "1");
});

test("wrong settings are configuration errors", async () => {
  const topics = await newKafka();
  assert.throws(() => new confluent.KafkaPublisher({ ...CONFIG, ssl: true }), { code: "INVALID_OPTION", message: /ssl/ });
  assert.throws(() => sourceWith({ sessionTimeout: 1 }, topics), { code: "INVALID_OPTION" });
  for (const config of [{ "max.poll.interval.ms": 1 }, { "max.in.flight": 100 }]) {
    await assert.rejects(newWorker("any").consumer.run(sourceWith(config, topics)), { code: "INVALID_OPTION" });
  }
});

test("a source logs in with SASL, and a wrong password is an error", async () => {
  const [topics, [user, address]] = [await newKafka(), process.env.KVONCE_TEST_SASL_KAFKA.split("@")];
  const sasl = { "security.protocol": "sasl_plaintext", "sasl.mechanism": "SCRAM-SHA-256", "sasl.username": user };
  const source = (password) => sourceWith({ ...sasl, "bootstrap.servers": address, "sasl.password": password }, topics);
  await topics.publish(["", "a"]);
  await newWorker(topics.name).runUntil(source("test"), "a");
  await assert.rejects(newWorker(topics.name).consumer.run(source("wrong")), { code: "NOT_ALLOWED", message: /SASL/ });
});

test("a denied group stops a running consumer", async (t) => {
  const address = process.env.KVONCE_TEST_DENYING_KAFKA;
  const source = sourceOf({ ...confluent, config: { "bootstrap.servers": address } }, await newTopicsAt(t, address), "denied");
  await assert.rejects(newWorker("any").consumer.run(source), { code: "NOT_ALLOWED", message: /group "denied"/ });
});

test("a denial that follows records stops a running consumer", async (t) => {
  const config = { "bootstrap.servers": process.env.KVONCE_TEST_DENYING_KAFKA };
  const topics = await newTopicsAt(t, config["bootstrap.servers"], `revoked-${newName()}`);
  const { publish } = newPublisher(t, config);
  await Promise.all(Array.from({ length: 1234 }, () => publish(event(topics.name))));
  const run = newWorker(topics.name).consumer.run(sourceWith(config, topics), { signal: AbortSignal.timeout(120_000) });
  await assert.rejects(run, { code: "NOT_ALLOWED", message: /Topic authorization/ });
});

test("a replay starts after the coordinator has moved", async (t) => {
  const topics = await newTopicsAt(t, MOVING["bootstrap.servers"]);
  await newPublisher(t, MOVING).publish({ ...event(topics.dead), body: "a" });
  const { consumer, bodies } = newWorker(topics.name);
  await consumer.replay(sourceWith(MOVING, topics), { unlabeled: true });
  assert.deepEqual(bodies(), ["a"]);
});

for (const [protocol, settings] of Object.entries({
  eager: { "heartbeat.interval.ms": 100 },
  cooperative: { "heartbeat.interval.ms": 100, "partition.assignment.strategy": "cooperative-sticky" },
  "server-side": { "group.protocol": "consumer" },
})) {
  test(`a worker starts its partitions after the coordinator has moved under ${protocol} rebalances`, async (t) => {
    const topics = await newTopicsAt(t, MOVING["bootstrap.servers"]);
    const [worker, { publish }] = [newWorker(topics.name), newPublisher(t, MOVING)];
    for (const body of ["a", "b"]) await publish({ ...event(topics.name), body });
    await worker.runUntil(sourceWith({ ...MOVING, ...settings }, topics), "b");
    assert.deepEqual(worker.bodies(), ["a", "b"]);
  });

  test(`a process can exit while its consumer disconnects under ${protocol} rebalances`, async () => {
    const { name, dead, publish } = await newKafka();
    await publish(["a"]);
    const script = `
      import library from "@confluentinc/kafka-javascript";
      import { SqlConsumer, SqlInbox } from "kvonce";
      import { KafkaSource } from "kvonce/confluent-kafka";
      import pg from "pg";
      const [config, topic, deadLetterTopic] = JSON.parse(process.argv[1]);
      const [{ disconnect }, stop] = [library.KafkaConsumer.prototype, new AbortController()];
      library.KafkaConsumer.prototype.disconnect = function (done) {
        disconnect.call(this, done);
        console.log("exiting");
        process.exit();
      };
      const options = { key: (message) => message.body, handler: () => stop.abort() };
      const source = new KafkaSource(config, { groupId: topic, topics: [topic], deadLetterTopic });
      await new SqlConsumer(new SqlInbox("postgres", topic), new pg.Pool(), options).run(source, { signal: stop.signal });`;
    assert.match(await runScript(script, [{ ...CONFIG, ...settings }, name, dead]), /exiting/);
  });

  test(`paused partitions move and return without a gap under ${protocol} rebalances`, async () => {
    const topics = await newKafka(2);
    const [first, second] = [0, 1].map(() => newWorker(topics.name, "sql", { key: (m) => `${m.body}`.trim() }));
    const bodies = [0, 1].map((p) => Array.from({ length: 12 }, (_, n) => `${p}-${n}`.padEnd(900_000)));
    for (const partition of [0, 1]) for (const body of bodies[partition]) await topics.publish([body], { partition });
    first.errors = second.errors = Object.fromEntries(bodies.map(([, body]) => [body, new RetryLater()]));
    await first.runWhile(sourceWith(settings, topics), async () => {
      await eventually(() => first.decisions.length > 30 && first.handled.length === 2);
      await second.runWhile(sourceWith(settings, topics), () => eventually(() => second.decisions.length > 0));
      first.errors = {};
      await eventually(() => first.handled.length === 24);
    });
    const offsets = (p) => first.handled.filter(({ partition }) => partition === p).map(({ offset }) => Number(offset));
    for (const partition of [0, 1]) assert.deepEqual(offsets(partition), [...bodies[partition].keys()]);
  });
}

test("records are applied but not committed while topic IDs are unavailable", async (t) => {
  const { name, publish, source } = await newKafka();
  const [worker, { createFrom }] = [newWorker(name), library.AdminClient];
  let isHung = false;
  t.mock.method(library.AdminClient, "createFrom", (client) => ({
    describeTopics: (topics, options, done) =>
      isHung ? done(new Error("timed out")) : createFrom(client).describeTopics(topics, options, done),
  }));
  await publish(["a"]);
  await worker.runWhile(source(), async () => {
    await untilCommitted(name, "1");
    isHung = true;
    await eventually(() => worker.log.includes("commits wait"));
    await publish(["b"]);
    await eventually(() => worker.handled.length === 2);
    await setTimeout(2500); // two commit intervals
    await untilCommitted(name, "1");
    isHung = false;
    await untilCommitted(name, "2");
  });
});

test("an aborted publish names the last real warning", async (t) => {
  const [{ name }, timeout] = [await newKafka(), new AbortController()];
  const { publish } = newPublisher(t, { "linger.ms": 10_000 });
  const { mock } = t.mock.method(library.Producer.prototype, "produce");
  const result = publish(event(name), timeout.signal);
  await eventually(() => mock.callCount() > 0);
  for (const message of ["SASL authentication error", "Local: Broker handle destroyed without termination: retrying"]) {
    mock.calls[0].this.emit("event.log", { severity: 4, message });
  }
  timeout.abort();
  await assert.rejects(result, /last warning: SASL authentication error/);
});

test("a broker that closes each connection, as a TLS port does, names security.protocol", async (t) => {
  const { server, address } = await startSilentBroker(t);
  server.on("connection", (socket) => socket.on("data", () => socket.end()));
  await assert.rejects(newPublisher(t, { "bootstrap.servers": address }).publish(event("any")), /security\.protocol/);
});

test("a replay that times out names the remedy", async (t) => {
  const { name, source } = await newKafka();
  const error = { code: library.CODES.ERRORS.ERR__TIMED_OUT, message: "Local: Timed out" };
  t.mock.method(library.KafkaConsumer.prototype, "queryWatermarkOffsets", (...args) => args.at(-1)(error));
  await assert.rejects(newWorker(name).consumer.replay(source()), /run the replay again/);
});

async function startSilentBroker(t) {
  const server = createServer((socket) => socket.on("error", String).resume()).listen(0, "127.0.0.1");
  t.after(() => server.close());
  await once(server, "listening");
  return { server, address: `127.0.0.1:${server.address().port}` };
}

test("a publisher passes over silent bootstrap servers", async (t) => {
  const [{ name }, ...silent] = [await newKafka(), await startSilentBroker(t), await startSilentBroker(t)];
  const config = { "bootstrap.servers": [...silent.map(({ address }) => address), ...KAFKA.brokers].join() };
  for (let n = 0; n < 4; n++) { // Each picks a server at random.
    const { publish } = newPublisher(t, config);
    await eventually(() => publish(event(name)).then(() => true, () => false));
  }
});

test("clients of a silent broker leave threads for the application and for other clusters", async (t) => {
  const { server, address } = await startSilentBroker(t);
  const { mock } = t.mock.method(library.Producer.prototype, "connect");
  const config = { "bootstrap.servers": address };
  const publishers = Array.from({ length: 6 }, () => new confluent.KafkaPublisher(config));
  const failures = publishers.map(({ publish }) => assert.rejects(publish(event("any"))));
  await once(server, "connection");
  assert.equal(mock.callCount(), 1);
  await Promise.all([...failures, ...publishers.map((publisher) => publisher.close())]);
});

for (const [form, refresh] of Object.entries({
  promise: "() => token",
  callback: "(_, done) => void token.then((value) => done(null, value))",
})) {
  test(`a late OAuth token from a ${form} does not end the process, and the next one is used`, async () => {
    const script = `
      import { createServer } from "node:net";
      import { once } from "node:events";
      import { KafkaPublisher } from "kvonce/confluent-kafka";
      const server = createServer().listen(0, "127.0.0.1");
      await once(server, "listening");
      let issue;
      const token = new Promise((resolve) => (issue = resolve));
      const { publish } = new KafkaPublisher({
        "bootstrap.servers": "127.0.0.1:" + server.address().port,
        "security.protocol": "sasl_plaintext",
        "sasl.mechanism": "OAUTHBEARER",
        oauthbearer_token_refresh_cb: ${refresh},
      });
      const send = () => publish({ topic: "any", key: "k", body: "" }).catch(String);
      await send();
      issue({ tokenValue: "token", lifetime: Date.now() + 3_600_000, principal: "worker" });
      void send();
      await once(server, "connection"); // librdkafka connects only once it has a token.
      console.log("connected");
      process.exit();`;
    assert.match(await runScript(script, []), /connected/);
  });
}

test("a process with more sources than threads exits when they stop, and never loads KafkaJS", async () => {
  const { name, dead } = await newKafka();
  const script = `
    import assert from "node:assert/strict";
    import { createRequire } from "node:module";
    import { SqlConsumer, SqlInbox } from "kvonce";
    import { KafkaPublisher, KafkaSource } from "kvonce/confluent-kafka";
    import pg from "pg";
    const [config, topic, deadLetterTopic] = JSON.parse(process.argv[1]);
    const [pool, stop, publisher] = [new pg.Pool({ allowExitOnIdle: true }), new AbortController(), new KafkaPublisher(config)];
    for (const body of ["", "a"]) await publisher.publish({ topic, key: "k", body });
    let left = 6;
    const options = { key: (message) => message.body, handler: () => void (--left || stop.abort()) };
    await Promise.all(Array.from({ length: left }, async (_, n) => {
      const consumer = new SqlConsumer(new SqlInbox("postgres", topic + n), pool, options);
      const source = new KafkaSource(config, { groupId: topic + n, topics: [topic], deadLetterTopic });
      await consumer.run(source, { signal: stop.signal });
      await consumer.replay(source);
    }));
    await publisher.close();
    gc();
    assert.doesNotMatch(Object.keys(createRequire(import.meta.url).cache).join(), /node_modules.kafkajs/);
    console.log("left", left);`;
  assert.match(await runScript(script, [CONFIG, name, dead]), /left 0/);
});
