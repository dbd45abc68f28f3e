// Corrects faults of KafkaJS 2.2, which is no longer maintained. This uses its internals, and changes
// only the instances that the SDK creates.

import type { Kafka } from "kafkajs";

import { missingMember } from "../sql/private-members.js";
import { misconfigured } from "../sql/tables.js";
import type { Connection } from "./kafkajs-topic-ids.js";

interface Records {
  abortedTransactions?: { producerId: string; firstOffset: string }[] | undefined;
  messages: { offset: string; isControlRecord: boolean; batchContext?: { producerId: string; inTransaction: boolean } }[];
}

export interface TopicsRequest {
  topics: { topic: string; partitions: { partition: number }[] }[];
}

export interface Broker extends Connection {
  fetch(request: TopicsRequest): Promise<{ responses: { partitions: Records[] }[] }>;
  offsetFetch(request: TopicsRequest): Promise<unknown>;
  offsetCommit(request: TopicsRequest): Promise<unknown>;
}

export interface TopicListener {
  deleted(error: Error): void;
  lacksIds(): void;
  undoFailed(topic: string): void;
}

export interface Cluster {
  targetTopics: Set<string>;
  findBroker(node: unknown): Promise<Broker>;
  findGroupCoordinator(group: unknown): Promise<unknown>;
}

/** Returns what `create` returns, and the connections that KafkaJS has made for it. */
export function withCluster<T>(kafka: Kafka, create: () => T): [T, Cluster] {
  const factories = kafka as unknown as Record<symbol, (options: unknown) => Cluster>;
  const name = Object.getOwnPropertySymbols(kafka).find((each) => each.description === "private:Kafka:createCluster");
  const original = name && factories[name];
  let cluster = undefined as Cluster | undefined;
  if (name && original) {
    factories[name] = (options) => (cluster = original(options));
    try {
      const created = create();
      if (cluster) return [created, cluster];
    } finally {
      factories[name] = original;
    }
  }
  throw misconfigured("this version of KafkaJS is not supported; install 2.2");
}

export function patchBrokers(cluster: Cluster, patch: (broker: Broker) => void): void {
  const findBroker = cluster.findBroker.bind(cluster);
  const patched = new WeakSet<Broker>();
  cluster.findBroker = async (node) => {
    const broker = await findBroker(node);
    if (!patched.has(broker)) patch(broker);
    patched.add(broker);
    return broker;
  };
}

/** KafkaJS has no event for the start or the failure of a join, but each begins with this lookup. */
export function reportJoins(cluster: Cluster, joining: () => void): void {
  const findCoordinator = cluster.findGroupCoordinator.bind(cluster);
  cluster.findGroupCoordinator = (group) => {
    joining();
    return findCoordinator(group);
  };
}

/**
 * KafkaJS delivers aborted records if transactions overlap, or if a record's key is four zero bytes. It
 * also hides that a topic is missing, which is the only sign of a deletion on a broker without topic IDs.
 */
export function correctFetches(cluster: Cluster, listener?: TopicListener): void {
  patchBrokers(cluster, (broker) => {
    const fetch = broker.fetch.bind(broker);
    broker.fetch = async (request) => {
      const response = await fetch(request).catch((error: unknown) => {
        if (error instanceof Error && "type" in error && error.type === "UNKNOWN_TOPIC_OR_PARTITION") {
          listener?.deleted(error);
        }
        throw error;
      });
      for (const { partitions } of response.responses) partitions.forEach(hideAborted);
      return response;
    };
  });
}

/** Makes aborted records look like markers, which KafkaJS skips while it still advances past them. */
function hideAborted(records: Records): void {
  const missing = findMissingMember(records);
  if (missing) {
    const error = missingMember("KafkaJS", missing, "apply the records of aborted transactions");
    throw Object.assign(error, { retriable: false });
  }
  const upcoming = (records.abortedTransactions ?? []).toSorted((a, b) => Number(b.firstOffset) - Number(a.firstOffset));
  const aborting = new Set<string | undefined>();
  records.abortedTransactions = [];
  for (const record of records.messages) {
    while (Number(upcoming.at(-1)?.firstOffset) <= Number(record.offset)) aborting.add(upcoming.pop()?.producerId);
    const { producerId, inTransaction } = record.batchContext ?? {};
    if (record.isControlRecord) aborting.delete(producerId);
    else if (inTransaction && aborting.has(producerId)) record.isControlRecord = true;
  }
}

function findMissingMember({ abortedTransactions, messages }: Records): string | undefined {
  if (abortedTransactions === undefined) return "abortedTransactions";
  const last = messages.at(-1); // Records in the formats that predate transactions have neither member.
  if (abortedTransactions.length === 0 || !last) return undefined;
  return ["batchContext", "isControlRecord"].find((name) => !(name in last));
}

/** KafkaJS requests the metadata of every topic that it has used, so a deleted one would fail all others. */
export function forgetTopics(cluster: Cluster, failedTopic: string): void {
  if (cluster.targetTopics.has(failedTopic)) cluster.targetTopics.clear();
}
