// A Kafka cluster that a test scripts. It replaces only KafkaJS's requests, so the library's own
// code joins the group, tracks offsets and recovers from errors.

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
      t.mock.method(Broker.prototype, name, async (request) => {
        await setTimeout(request?.maxWaitTime ?? 0);
        this.#injectFault(name);
        return handle(request);
      });
    }
    t.mock.method(Broker.prototype, "connect", async function () {
      this.versions = {};
    });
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
    const topicMetadata = TOPICS.map((topic) => ({ topic, partitionMetadata: [{ partitionId: 0, leader: 1 }] }));
    return {
      metadata: () => ({ brokers: NODES, controllerId: 1, topicMetadata }),
      describeConfigs: () => ({ resources: [] }),
      findGroupCoordinator: () => ({ coordinator: NODES[1] }),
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
