// The guards that depend on the internals of a broker's library warn once if those are missing.

import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import { test } from "node:test";

import { Connection } from "../dist/brokers/amqp.js";
import { correctFetches } from "../dist/brokers/kafkajs-fixes.js";
import { Member } from "../dist/brokers/kafkajs-member.js";

async function fetchRecords(records) {
  const cluster = { findBroker: async () => ({ fetch: async () => ({ responses: [{ partitions: [records] }] }) }) };
  correctFetches(cluster);
  await (await cluster.findBroker()).fetch();
}

const fetchAborted = (record) =>
  fetchRecords({ abortedTransactions: [{ producerId: "1", firstOffset: "0" }], messages: [{ offset: "0", ...record }] });

function startFetch(payload) {
  const consumer = Object.assign(new EventEmitter(), { events: { FETCH_START: "start" } });
  new Member(undefined, () => consumer);
  consumer.emit("start", { payload });
}

const close = (connection) => new Connection(Object.assign(new EventEmitter(), { connection, async close() {} })).close();

const batchContext = { producerId: "1", inTransaction: true };

for (const [member, value, use] of [
  ["abortedTransactions", [], (fields) => fetchRecords({ messages: [], ...fields })],
  ["batchContext", batchContext, (fields) => fetchAborted({ isControlRecord: false, ...fields })],
  ["isControlRecord", false, (fields) => fetchAborted({ batchContext, ...fields })],
  ["nodeId", 0, startFetch],
  ["stream", { destroy() {} }, close],
]) {
  test(`a library without ${member} causes one warning`, async (t) => {
    const { mock } = t.mock.method(process, "emitWarning", () => undefined);
    await use({ [member]: value });
    assert.equal(mock.callCount(), 0);
    await use({});
    await use({});
    assert.equal(mock.callCount(), 1);
    assert.match(mock.calls[0].arguments[0], new RegExp(member));
  });
}
