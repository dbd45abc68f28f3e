// A conformance worker on the TypeScript SDK's consumers. The protocol is in
// broker/internal/conformance/README.md.
//
// With the argument --in-order, it has one handler, and with --confluent, it uses Confluent's client for Kafka.
// It touches the SDK's internals only to report events.

import { createHash } from "node:crypto";
import { writeFileSync } from "node:fs";
import { connect } from "node:net";

import { Client, ClusterConsumer, GiveUp, NotSent, RetryLater, SqlConsumer, SqlInbox } from "kvonce";

const config = JSON.parse(process.env.KVONCE_CONFORMANCE_WORKER);
const { Queue: name, Addr: address, Broker: broker } = config.Endpoint;

const emit = (event, key = "") => process.stdout.write(`${event} ${key.slice(0, 40)}\n`);
const keyOf = (message) => message.headers["business-key"] ?? "";

/** Returns the message's ID, and whether its transaction must fail. */
async function callDownstream(message, idempotencyKey = "") {
  const id = `${keyOf(message).slice(0, 40)}#${createHash("sha256").update(message.body).digest("hex").slice(0, 16)}`;
  const query = new URLSearchParams({ id, "idempotency-key": idempotencyKey });
  const response = await fetch(`${config.Downstream}?${query}`, { method: "POST" })
    .then((reply) => reply.text())
    .finally(() => emit("handler-returned", keyOf(message)));
  if (response === "accept" || response === "bad-txn") return { id, mustFail: response === "bad-txn" };
  if (response === "reject") throw new GiveUp("not a valid header value:\r\n\0\udcff", { notSent: true });
  if (response === "retry-later" || (response === "fail" && config.Breaker)) {
    throw new RetryLater("connection refused", { notSent: true });
  }
  throw response === "fail" ? new NotSent("connection refused") : new Error(`downstream response: ${response}`);
}

async function insertChange(client, message) {
  const { id, mustFail } = await callDownstream(message);
  await client.query("INSERT INTO changes (consumer, id) VALUES ($1, $2)", [name, id]);
  if (mustFail) await client.query("INSERT INTO changes (id) VALUES (NULL)");
}

async function stageChange(attempt, message) {
  const { id, mustFail } = await callDownstream(message, config.External ? attempt.idempotencyKey : "");
  const key = `applied/${name}`;
  const append = { append: { key, suffix: `${id}\n` } };
  attempt.stage({ then: mustFail ? [append, { increment: { key } }] : [append] });
}

/** node-postgres accepts only one host, so the connections take turns, and some reach the standby. */
async function newPool() {
  const { default: pg } = await import("pg");
  const { host, user, dbname, options } = Object.fromEntries(config.Settings.split(" ").map((s) => s.split(/=(.*)/)));
  const hosts = host.split(",");
  let connections = 0;
  class RotatingClient extends pg.Client {
    constructor() {
      super({ host: hosts[connections++ % hosts.length], user, database: dbname, options });
    }
  }
  return new pg.Pool({ Client: RotatingClient });
}

async function newConsumer() {
  const options = {
    key: keyOf,
    maxAttempts: config.MaxAttempts,
    backoffMs: [100, 1000],
    observer: (message, { code, status }) => emit(code.toLowerCase() || status, keyOf(message)),
    logger: new console.Console(process.stderr),
  };
  if (!config.HTTPEndpoints) {
    return new SqlConsumer(new SqlInbox("postgres", name), await newPool(), { ...options, handler: insertChange });
  }
  const client = new Client({ endpoints: config.HTTPEndpoints, token: config.Settings.split(" ")[0] });
  const policy = config.External ? { idempotencyWindowMs: 24 * 3_600_000 } : { rerunnable: true };
  const leaseMs = config.Lease / 1e6;
  return new ClusterConsumer(client, name, { ...options, ...policy, leaseMs, handler: stageChange });
}

/** Passes each result of a method through `change`. */
function wrap(object, method, change) {
  const original = object[method];
  object[method] = function (...args) {
    const result = original.apply(this, args);
    return result instanceof Promise ? result.then(change) : change(result);
  };
  return object;
}

async function confluentSource() {
  const { default: confluent } = await import("@confluentinc/kafka-javascript");
  const { KafkaSource } = await import("kvonce/confluent-kafka");
  wrap(confluent.KafkaConsumer.prototype, "subscribe", (client) => client.once("rebalance", () => emit("source-opened")));
  const consumer = { "session.timeout.ms": 4000, "heartbeat.interval.ms": 300 };
  const options = { groupId: name, topics: [name], deadLetterTopic: `${name}-dead`, consumer };
  return new KafkaSource({ "bootstrap.servers": address }, options);
}

async function kafkaSource() {
  if (process.argv.includes("--confluent")) return confluentSource();
  const [{ default: kafkajs }, { KafkaSource }] = await Promise.all([import("kafkajs"), import("kvonce/kafka")]);
  wrap(kafkajs.Kafka.prototype, "consumer", (consumer) => {
    consumer.on(consumer.events.GROUP_JOIN, () => emit("source-opened"));
    return consumer;
  });
  const [host, port] = address.split(":");
  const settings = {
    brokers: [address],
    socketFactory: ({ onConnect }) => connect({ host, port }, onConnect), // The advertised address is not the proxy.
    logCreator: () => (entry) => console.error(JSON.stringify(entry.log)),
  };
  const consumer = { sessionTimeout: 4000, rebalanceTimeout: 8000, heartbeatInterval: 300 };
  return new KafkaSource(settings, { groupId: name, topics: [name], deadLetterTopic: `${name}-dead`, consumer });
}

async function rabbitSource() {
  const [{ default: amqplib }, { RabbitSource }] = await Promise.all([import("amqplib"), import("kvonce/rabbitmq")]);
  const subscribed = (reply) => {
    emit("source-opened");
    return reply;
  };
  wrap(amqplib, "connect", (model) => wrap(model, "createChannel", (channel) => wrap(channel, "consume", subscribed)));
  const queues = { queue: name, deadLetterQueue: `${name}-dead` };
  const prefetch = config.MaxPending || 1;
  return new RabbitSource({ url: `amqp://worker:worker@${address}`, ...queues, prefetch, maxRedeliveries: null });
}

function observeDeliveries(loop) {
  const unsettled = new Set();
  const settle = (entry) => unsettled.delete(entry) && emit("delivery-settled", entry.key);
  setInterval(() => [...unsettled].filter(({ lane }) => lane.lost).forEach(settle), 100);
  const add = loop.add.bind(loop);
  loop.add = (lane, delivery) => {
    const entry = { lane, key: keyOf(delivery.message) };
    emit("delivery-received", entry.key);
    unsettled.add(entry);
    add(lane, {
      ...delivery,
      copy: (labels) => delivery.copy(labels).then(() => emit("delivery-dead-lettered", entry.key)),
      acknowledge() {
        emit("delivery-acknowledging", entry.key);
        delivery.acknowledge();
        settle(entry);
      },
    });
  };
  return loop;
}

async function run(consumer, source) {
  const receive = source.receive.bind(source);
  source.receive = (loop) => receive(observeDeliveries(loop));
  process.on("SIGTERM", () => emit("worker-draining"));
  const concurrency = process.argv.includes("--in-order") ? 1 : config.Concurrency;
  await consumer.run(source, { concurrency, drainTimeoutMs: config.DrainTimeout / 1e6 });
}

process.stdin.on("close", () => process.exit(1)).resume();
const source = await (broker === "rabbitmq" ? rabbitSource() : kafkaSource());
const consumer = await newConsumer();
if (config.ReportFile) writeFileSync(config.ReportFile, JSON.stringify(await consumer.replay(source)));
else await run(consumer, source);
process.exit(0);
