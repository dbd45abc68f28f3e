// If a broker's library lacks one of its internals, the worker stops, or warns if no message is at risk.

import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";

import Broker from "kafkajs/src/broker/index.js";
import Emitter from "kafkajs/src/instrumentation/emitter.js";

import { Connection } from "../dist/brokers/amqp.js";
import { correctFetches } from "../dist/brokers/kafkajs-fixes.js";
import { Loop } from "../dist/consumer/loop.js";
import { KafkaSource } from "../dist/kafka.js";
import { ScriptedKafka } from "./scriptedkafka.mjs";

async function fetchRecords(records) {
  const cluster = { findBroker: async () => ({ fetch: async () => ({ responses: [{ partitions: [records] }] }) }) };
  correctFetches(cluster);
  await (await cluster.findBroker()).fetch();
}

const fetchAborted = (record) =>
  fetchRecords({ abortedTransactions: [{ producerId: "1", firstOffset: "0" }], messages: [{ offset: "0", ...record }] });

const batchContext = { producerId: "1", inTransaction: true };
const unsupported = (member) => ({ code: "INVALID_OPTION", message: new RegExp(`lacks .*${member}.*use KafkaJS 2.2`) });

for (const [member, value, use] of [
  ["abortedTransactions", [], (fields) => fetchRecords({ messages: [], ...fields })],
  ["batchContext", batchContext, (fields) => fetchAborted({ isControlRecord: false, ...fields })],
  ["isControlRecord", false, (fields) => fetchAborted({ batchContext, ...fields })],
]) {
  test(`a fetch without ${member} fails`, async () => {
    await use({ [member]: value });
    await assert.rejects(use({}), unsupported(member));
  });
}

function newSource(t) {
  const kafka = new ScriptedKafka(t);
  kafka.append("a");
  return new KafkaSource(kafka.config, { groupId: "debits", topics: ["payments"], deadLetterTopic: "dead" });
}

function runWorker(source) {
  const attempt = () => assert.fail("a record has reached the handler");
  return new Loop({ attempt, log: { warn() {}, write() {} } }, {}).run(source);
}

test("a worker and a replay stop if KafkaJS does not report aborted transactions", async (t) => {
  const source = newSource(t);
  const { fetch } = Broker.prototype;
  fetch.mock.mockImplementation(async () => {
    const messages = [{ offset: "0", timestamp: "0", key: null, value: Buffer.from("a"), headers: {} }];
    const partitions = [{ partition: 0, highWatermark: "1", messages }];
    await setTimeout(1);
    return { responses: ["payments", "dead"].map((topicName) => ({ topicName, partitions })) };
  });
  await assert.rejects(runWorker(source), unsupported("abortedTransactions"));
  await assert.rejects(source.letters("debits").next(), unsupported("abortedTransactions"));
});

test("a worker stops if KafkaJS does not report the node of a fetch", async (t) => {
  const { emit } = Emitter.prototype;
  t.mock.method(Emitter.prototype, "emit", function (name, payload) {
    emit.call(this, name, { ...payload, nodeId: undefined });
  });
  await assert.rejects(runWorker(newSource(t)), unsupported("nodeId"));
});

const close = (connection) => new Connection(Object.assign(new EventEmitter(), { connection, async close() {} })).close();

test("amqplib without the stream of its connection causes one warning", async (t) => {
  const { mock } = t.mock.method(process, "emitWarning", () => undefined);
  await close({ stream: { destroy() {} } });
  assert.equal(mock.callCount(), 0);
  await close({});
  await close({});
  assert.equal(mock.callCount(), 1);
  assert.match(mock.calls[0].arguments[0], /stream/);
});
