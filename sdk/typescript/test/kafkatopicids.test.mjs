// Responses that a real broker does not give. brokers.mjs has the tests with one.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { mock, test } from "node:test";

const internal = (file) => import(new URL(file, import.meta.resolve("kvonce")));
const { rejectRecreatedTopics } = await internal("brokers/kafkajs-recreated.js");
const { NO_ID, topicIds } = await internal("brokers/kafkajs-topic-ids.js");

const ID = "ab".repeat(16);

/** Returns the metadata of the topic "t", which has one partition on the broker "h". */
function metadata(id) {
  const cluster = "00 00000000 02 00000001 0268 00002384 00 00 0263 00000001";
  const partition = "0000 00000000 00000001 00000000 0200000001 0200000001 01 00";
  return Buffer.from(`${cluster} 02 0000 0274 ${id} 00 02 ${partition} 80000000 00`.replaceAll(" ", ""), "hex");
}

function brokerWith(respond) {
  const send = async ({ response }) => response.decode(await respond());
  const methods = { fetch: mock.fn(), offsetFetch: mock.fn(), offsetCommit: mock.fn(), disconnect: mock.fn() };
  return { versions: { 3: { maxVersion: 12 } }, connectionPool: { send }, ...methods };
}

const parse = (bytes) => topicIds(brokerWith(() => bytes), ["t"]);

test("a topic ID of zero causes a warning, and commits continue", async () => {
  const broker = brokerWith(() => metadata(NO_ID));
  const [{ offsetCommit }, cluster, lacksIds] = [broker, { findBroker: async () => broker }, mock.fn()];
  rejectRecreatedTopics(cluster, { lacksIds });
  await (await cluster.findBroker()).offsetCommit({ topics: [{ topic: "t", partitions: [] }] });
  assert.ok(lacksIds.mock.callCount() > 0);
  assert.equal(offsetCommit.mock.callCount(), 1);
});

test("a commit that cannot be undone is reported", async () => {
  const [ids, undoFailed] = [[ID, "cd".repeat(16)], mock.fn()];
  const broker = brokerWith(() => metadata(ids.shift()));
  broker.offsetCommit = async () => assert.ok(ids.length > 0, "stale generation");
  const cluster = { findBroker: async () => broker };
  rejectRecreatedTopics(cluster, { undoFailed });
  await assert.rejects((await cluster.findBroker()).offsetCommit({ topics: [{ topic: "t", partitions: [] }] }), /stale/);
  assert.deepEqual(undoFailed.mock.calls[0].arguments, ["t"]);
});

test("a broker is disconnected if it closes a connection during a lookup", async () => {
  const closed = Object.assign(new Error("closed"), { name: "KafkaJSConnectionClosedError" });
  const broker = brokerWith(() => Promise.reject(closed));
  await assert.rejects(topicIds(broker, ["t"]), closed);
  assert.equal(broker.disconnect.mock.callCount(), 1);
});

test("truncated metadata is rejected", async () => {
  const whole = metadata(ID);
  assert.deepEqual(await parse(whole), new Map([["t", ID]]));
  for (let size = 0; size < whole.length; size++) await assert.rejects(parse(whole.subarray(0, size)), /truncated/);
});

test("mutated metadata gives whole IDs or is rejected", async () => {
  for (let seed = 0; seed < 2000; seed++) {
    const [bytes, random] = [metadata(ID), createHash("sha256").update(`${seed}`).digest()];
    for (let i = 0; i <= seed % 8; i++) bytes[random[2 * i] % bytes.length] = random[2 * i + 1];
    const ids = await parse(bytes).catch((error) => assert.match(error.message, /truncated/));
    for (const id of ids?.values() ?? []) assert.equal(id.length, ID.length);
  }
});
