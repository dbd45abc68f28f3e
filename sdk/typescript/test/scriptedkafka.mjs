// A Kafka cluster that a test scripts. It replaces only KafkaJS's requests, so the library's own
// code joins the group, tracks offsets and recovers from errors.

import { once } from "node:events";
import { createServer } from "node:net";
import { setTimeout } from "node:timers/promises";

import Broker from "kafkajs/src/broker/index.js";
import protocolErrors from "kafkajs/src/protocol/error.js";

const NODES = [1, 2, 3].map((nodeId) => ({ nodeId, host: "127.0.0.1", port: nodeId }));
const TOPICS = ["payments", "dead"];
const EARLIEST = -2;

function errorOf(type) {
  return protocolErrors.createErrorFromCode(protocolErrors.errorCodes.find((each) => each.type === type).code);
}

const respond = ([{ topic }], fields) => ({
  responses: [{ topic, topicName: topic, partitions: [{ partition: 0, ...fields }] }],
});

/** It has one group with one member, and one partition, which both topics share. */
export class ScriptedKafka {
  config = { brokers: NODES.map(({ host, port }) => `${host}:${port}`), logLevel: 0, retry: { initialRetryTime: 1 } };
  /** The first is the leader, and the second the coordinator. */
  nodes = NODES;
  committed = -1;
  generation = 0;
  /** The offset of the latest fetch. */
  position = 0;
  /** Pairs of a request's name and the error that it gets. Each is used once, in order. */
  faults = [];
  #records = [];
  #member;

  constructor(t) {
    const requests = { ...this.#clusterRequests(), ...this.#groupRequests(), ...this.#offsetRequests() };
    for (const [name, handle] of Object.entries(requests)) {
      const receive = async (broker, request) => {
        await setTimeout(request?.maxWaitTime ?? 0);
        await this.transmit(broker, name);
        this.#injectFault(name);
        return handle(request);
      };
      t.mock.method(Broker.prototype, name, function (request) {
        return receive(this, request);
      });
    }
    const connect = (broker) => this.transmit(broker, "apiVersions");
    t.mock.method(Broker.prototype, "connect", async function () {
      await connect(this);
      this.versions = {};
    });
  }

  async transmit() {
    // A subclass can use sockets.
  }

  append(...values) {
    for (const value of values) {
      const [offset, timestamp] = [`${this.#records.length}`, `${Date.now()}`];
      this.#records.push({ offset, timestamp, key: null, value: Buffer.from(value), headers: {} });
    }
  }

  #injectFault(request) {
    if (this.faults[0]?.[0] !== request) return;
    const [, type] = this.faults.shift();
    if (type === "UNKNOWN_MEMBER_ID") this.#member = undefined;
    throw errorOf(type);
  }

  #checkMember({ memberId, groupGenerationId }) {
    if (memberId !== this.#member) throw errorOf("UNKNOWN_MEMBER_ID");
    if (groupGenerationId !== this.generation) throw errorOf("ILLEGAL_GENERATION");
  }

  #clusterRequests() {
    const describe = (topic) => ({ topic, partitionMetadata: [{ partitionId: 0, leader: this.nodes[0].nodeId }] });
    return {
      metadata: () => ({ brokers: this.nodes, controllerId: this.nodes[0].nodeId, topicMetadata: TOPICS.map(describe) }),
      describeConfigs: () => ({ resources: [] }),
      findGroupCoordinator: () => ({ coordinator: this.nodes[1] }),
      produce: ({ topicData }) => ({ topics: respond(topicData, { errorCode: 0 }).responses }),
    };
  }

  #groupRequests() {
    return {
      joinGroup: (request) => {
        const generationId = ++this.generation;
        const memberId = (this.#member = request.memberId || `member-${generationId}`);
        const groupProtocol = request.groupProtocols[0].name;
        return { generationId, memberId, leaderId: memberId, members: [{ memberId }], groupProtocol };
      },
      syncGroup: ({ groupAssignment }) => groupAssignment[0],
      heartbeat: (request) => this.#checkMember(request),
      leaveGroup: () => (this.#member = undefined),
    };
  }

  #offsetRequests() {
    return {
      listOffsets: ({ topics }) =>
        respond(topics, { offset: topics[0].partitions[0].timestamp === EARLIEST ? "0" : `${this.#records.length}` }),
      offsetFetch: ({ topics }) => respond(topics, { offset: `${this.committed}` }),
      offsetCommit: (request) => {
        this.#checkMember(request);
        this.committed = Number(`${request.topics[0].partitions[0].offset}`);
      },
      fetch: ({ topics }) => {
        this.position = Number(topics[0].partitions[0].fetchOffset);
        const messages = this.#records.slice(this.position, this.position + 2);
        return respond(topics, { highWatermark: `${this.#records.length}`, abortedTransactions: [], messages });
      },
    };
  }
}

/** Each request also makes a round trip through KafkaJS's connection, to a server that can freeze. */
export class FreezingKafka extends ScriptedKafka {
  #frozen;

  async listen(t) {
    this.nodes = await Promise.all(NODES.map(async (node) => ({ ...node, port: await this.#serve(t, node.nodeId) })));
    const brokers = this.nodes.map(({ host, port }) => `${host}:${port}`);
    // With so many retries, a client that stays with a frozen broker never reports an error.
    const retry = { initialRetryTime: 20, maxRetryTime: 20, retries: 1000 };
    this.config = { ...this.config, brokers, retry, requestTimeout: 1000 };
    return this;
  }

  /** The remaining nodes take over its role. */
  freeze(index) {
    this.#frozen = this.nodes.splice(index, 1)[0].nodeId;
  }

  async transmit(broker, name) {
    const [buffer, apiName] = [Buffer.of(), name[0].toUpperCase() + name.slice(1)];
    const request = { apiName, apiKey: name === "fetch" ? 1 : 0, apiVersion: 0, encode: () => ({ buf: buffer, buffer }) };
    await broker.connectionPool.send({ request, response: { decode: () => ({}), parse: () => ({}) } });
  }

  async #serve(t, nodeId) {
    const server = createServer((socket) => {
      socket.unref().on("error", () => undefined);
      socket.on("data", (requests) => {
        for (let at = 0; at < requests.length && nodeId !== this.#frozen; at += 4 + requests.readInt32BE(at)) {
          socket.write(Buffer.of(0, 0, 0, 4, ...requests.subarray(at + 8, at + 12))); // only the correlation ID
        }
      });
    });
    t.after(() => server.close());
    await once(server.listen(0, "127.0.0.1"), "listening");
    return server.address().port;
  }
}
