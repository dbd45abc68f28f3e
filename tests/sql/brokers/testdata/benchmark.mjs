// Applies a number of messages, with the SDK's consumer or a hand-written loop, for BenchmarkSDKs.
// It prints the messages per second, and its peak memory in KiB.

import { once } from "node:events";
import { readFileSync } from "node:fs";

import { SqlConsumer, SqlInbox } from "kvonce";
import pg from "pg";

const config = JSON.parse(process.argv.at(-1));
const isConfluent = process.argv.includes("--confluent");
const { Queue: queue, Consumer: name, Prefetch: prefetch } = config;
const { host, user, dbname, options } = Object.fromEntries(config.Database.split(" ").map((s) => s.split(/=(.*)/)));
const pool = new pg.Pool({ host, user, database: dbname, options });
const inbox = new SqlInbox("postgres", name);
const kafkaSettings = isConfluent ? { "bootstrap.servers": config.Addr } : { brokers: [config.Addr] };
const url = `amqp://worker:worker@${config.Addr}`;
const done = new AbortController();
const finished = once(done.signal, "abort");
let [handled, start, end] = [0, 0, 0];

async function insert(client, body) {
  await client.query("INSERT INTO changes (consumer, id) VALUES ($1, $2)", [name, JSON.parse(body).id]);
  end = performance.now();
  start ||= end;
  if (++handled === config.Messages) done.abort();
}

async function newSource() {
  if (config.Broker === "kafka") {
    const { KafkaSource } = await import(isConfluent ? "kvonce/confluent-kafka" : "kvonce/kafka");
    return new KafkaSource(kafkaSettings, { groupId: name, topics: [queue], deadLetterTopic: `${queue}-dead` });
  }
  const { RabbitSource } = await import("kvonce/rabbitmq");
  return new RabbitSource({ url, queue, deadLetterQueue: `${queue}-dead`, prefetch });
}

async function runConsumer() {
  const consumer = new SqlConsumer(inbox, pool, {
    key: (message) => message.headers["business-key"],
    handler: (client, message) => insert(client, message.body),
  });
  await consumer.run(await newSource(), { signal: done.signal });
}

async function apply(key, body) {
  const client = await pool.connect();
  try {
    await client.query("BEGIN");
    await inbox.once(client, key, () => insert(client, body), { body });
    await client.query("COMMIT");
  } catch (error) {
    await client.query("ROLLBACK");
    throw error;
  } finally {
    client.release();
  }
}

async function confluentLoop() {
  const { Kafka, logLevel } = (await import("@confluentinc/kafka-javascript")).default.KafkaJS;
  const kafkaJS = { groupId: name, fromBeginning: true, autoCommitInterval: 1000, logLevel: logLevel.ERROR };
  const consumer = new Kafka().consumer({ ...kafkaSettings, kafkaJS });
  await consumer.connect();
  await consumer.subscribe({ topics: [queue] });
  await consumer.run({ eachMessage });
  await finished;
  await consumer.disconnect();
}

async function eachMessage({ message }) {
  if (!done.signal.aborted) await apply(message.headers["business-key"], message.value);
}

async function kafkaLoop() {
  if (isConfluent) return confluentLoop();
  const { default: kafkajs } = await import("kafkajs");
  const kafka = new kafkajs.Kafka({ ...kafkaSettings, logLevel: kafkajs.logLevel.ERROR });
  const consumer = kafka.consumer({ groupId: name, maxWaitTimeInMs: 200 });
  await consumer.connect();
  await consumer.subscribe({ topics: [queue], fromBeginning: true });
  await consumer.run({
    autoCommitInterval: 1000, // KafkaJS commits only the records for which eachMessage has returned.
    eachMessage,
  });
  await finished;
  await consumer.disconnect();
}

async function rabbitLoop() {
  const { default: amqplib } = await import("amqplib");
  const connection = await amqplib.connect(url, { noDelay: true });
  const channel = await connection.createChannel();
  await channel.prefetch(prefetch);
  let previous = Promise.resolve();
  await channel.consume(queue, (message) => {
    previous = previous.then(async () => {
      if (done.signal.aborted) return;
      await apply(message.properties.headers["business-key"], message.content);
      channel.ack(message);
    });
  });
  await finished;
  await previous;
  await channel.close();
  await connection.close();
}

if (config.HandWritten) await (config.Broker === "kafka" ? kafkaLoop() : rabbitLoop());
else await runConsumer();
await pool.end();
const [, peak] = /VmHWM:\s*(\d+)/.exec(readFileSync("/proc/self/status", "utf8"));
console.log(`${((handled - 1) / (end - start)) * 1000} ${peak}`);
