// KafkaJS continues at its old offsets if a topic is deleted and created again, which skips records.
// This notes each topic's ID before its offsets are read, and rejects records and commits once it changes.

import { type Broker, type Cluster, patchBrokers, type TopicListener, type TopicsRequest } from "./kafkajs-fixes.js";
import { hasTopicIds, NO_ID, topicIds } from "./kafkajs-topic-ids.js";

/** How often topics are checked while no record arrives. */
const IDLE_CHECK_MS = 5000;
const NO_OFFSET = "-1";

export function rejectRecreatedTopics(cluster: Cluster, listener?: TopicListener): void {
  const [known, commits] = [new KnownTopics(listener), new Set<Promise<unknown>>()];
  patchBrokers(cluster, (broker) => {
    if (!hasTopicIds(broker)) {
      listener?.lacksIds();
      return;
    }
    guardOffsets(broker, known, listener);
    guardFetches(broker, known);
    finishCommitsBeforeFailing(broker, commits);
  });
}

class KnownTopics {
  readonly #ids = new Map<string, string>();

  constructor(private readonly listener?: TopicListener) {}

  /** Returns the request's topics that have lost their first ID, and whether they have a new one. */
  async changed(broker: Broker, { topics }: TopicsRequest): Promise<Map<string, "recreated" | "missing">> {
    const names = topics.map(({ topic }) => topic);
    const [current, changes] = [await topicIds(broker, names), new Map<string, "recreated" | "missing">()];
    for (const name of names) {
      const [first, id] = [this.#ids.get(name), current.get(name)];
      if (id === NO_ID) this.listener?.lacksIds();
      else if (first && id !== first) changes.set(name, id ? "recreated" : "missing");
      else if (id) this.#ids.set(name, id);
    }
    return changes;
  }

  async check(broker: Broker, request: TopicsRequest): Promise<void> {
    const [name] = (await this.changed(broker, request)).keys();
    if (name === undefined) return;
    const error = new Error(`the topic "${name}" has been deleted or created again, or this user cannot see it`);
    this.listener?.deleted(error);
    throw Object.assign(error, { retriable: false });
  }
}

function guardOffsets(broker: Broker, known: KnownTopics, listener?: TopicListener): void {
  const [read, commit] = [broker.offsetFetch.bind(broker), broker.offsetCommit.bind(broker)];
  // A commit has no topic ID, so one that stalls after the check can reach the new topic.
  const undoIfRecreated = async (request: TopicsRequest): Promise<void> => {
    const changes = await known.changed(broker, request);
    const topics = request.topics.filter(({ topic }) => changes.get(topic) === "recreated").map(withoutOffsets);
    if (topics.length === 0) return;
    await commit({ ...request, topics }).catch((error: unknown) => {
      for (const { topic } of topics) listener?.undoFailed(topic);
      throw error;
    });
  };
  broker.offsetFetch = (request) => known.check(broker, request).then(() => read(request));
  broker.offsetCommit = async (request) => {
    await known.check(broker, request);
    const response = await commit(request);
    await undoIfRecreated(request);
    return response;
  };
}

function withoutOffsets({ topic, partitions }: TopicsRequest["topics"][number]): TopicsRequest["topics"][number] {
  return { topic, partitions: partitions.map(({ partition }) => ({ partition, offset: NO_OFFSET })) };
}

function guardFetches(broker: Broker, known: KnownTopics): void {
  const fetch = broker.fetch.bind(broker);
  let checkedAt = performance.now();
  broker.fetch = async (request) => {
    const response = await fetch(request);
    const hasRecords = response.responses.some(({ partitions }) => partitions.some((each) => each.messages.length > 0));
    if (hasRecords || performance.now() - checkedAt > IDLE_CHECK_MS) {
      await known.check(broker, request);
      checkedAt = performance.now();
    }
    return response;
  };
}

/** KafkaJS leaves the group after a failed fetch, and a running commit could then not be undone. */
function finishCommitsBeforeFailing(broker: Broker, running: Set<Promise<unknown>>): void {
  const [fetch, commit] = [broker.fetch.bind(broker), broker.offsetCommit.bind(broker)];
  broker.offsetCommit = (request) => {
    const response = commit(request);
    running.add(response);
    return response.finally(() => running.delete(response));
  };
  broker.fetch = (request) =>
    fetch(request).catch(async (error: unknown) => {
      await Promise.allSettled(running);
      throw error;
    });
}
