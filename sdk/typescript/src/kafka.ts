// The source and the outbox publisher for Kafka. They need KafkaJS.

import { Buffer } from "node:buffer";

import kafkajs, { type ConsumerConfig, type KafkaConfig, type KafkaMessage, type Message } from "kafkajs";

import { type Cluster, correctFetches, forgetTopics, reportJoins } from "./brokers/kafka-fixes.js";
import { type TopicListener, withCluster } from "./brokers/kafka-fixes.js";
import { Member, type Origin } from "./brokers/kafka-member.js";
import { type Entry, Reader } from "./brokers/kafka-reader.js";
import { rejectRecreatedTopics } from "./brokers/kafka-recreated.js";
import { type Loop, Source } from "./consumer/loop.js";
import { BrokerMessage, CODE_HEADER, CONSUMER_HEADER, describe, type Labels, pick } from "./consumer/message.js";
import { REASON_HEADER, textHeaders, TIMESTAMP_HEADER } from "./consumer/message.js";
import type { Letter } from "./consumer/replay.js";
import { errorFor, invalid, KvonceError } from "./core/errors.js";
import { checkFields } from "./core/validate.js";
import type { Publisher } from "./outbox/event.js";
import { misconfigured } from "./sql/tables.js";

const { None, GZIP } = kafkajs.CompressionTypes;
const ORIGIN = ["kvonce-topic", "kvonce-partition", "kvonce-offset", TIMESTAMP_HEADER];
/** A dead letter that is too large gets fewer of these, from the end. */
const LABELS = [CONSUMER_HEADER, ...ORIGIN, REASON_HEADER, CODE_HEADER];
const LABEL_COUNTS = [7, 5, 1, 0];

export interface KafkaSourceOptions {
  groupId: string;
  topics: string[];
  /** An existing topic that is not compacted. */
  deadLetterTopic: string;
  /** Where a group without offsets starts. Default: true. */
  fromBeginning?: boolean | undefined;
  /** Commits past the records whose value is null, without calling the consumer. Default: false. */
  skipTombstones?: boolean | undefined;
  /** Further settings of KafkaJS's consumer. Commits are always manual. */
  consumer?: Omit<ConsumerConfig, "groupId"> | undefined;
}

/** Topics for `Consumer.run` and `Consumer.replay`. */
export class KafkaSource extends Source {
  readonly #kafka: kafkajs.Kafka;
  readonly #options: KafkaSourceOptions;

  /** `config` is what you would pass to `new Kafka`. */
  constructor(config: KafkaConfig, options: KafkaSourceOptions) {
    super();
    checkFields("options", options, ["groupId", "topics", "deadLetterTopic", "fromBeginning", "skipTombstones", "consumer"]);
    const { groupId, topics, deadLetterTopic } = options;
    if (!groupId) throw invalid("groupId is required");
    if (!Array.isArray(topics) || topics.length === 0 || topics.includes(deadLetterTopic)) {
      throw invalid("topics must be an array that is not empty, and lacks the dead-letter topic");
    }
    [...topics, deadLetterTopic].forEach(checkTopic);
    this.#kafka = toKafka(config);
    this.#options = options;
  }

  /** @internal */
  async receive(loop: Loop): Promise<void> {
    const { groupId, topics, fromBeginning = true, skipTombstones = false } = this.#options;
    if (!fromBeginning) {
      loop.consumer.log.write("warn", "without fromBeginning, a partition skips records whenever it has no valid offset");
    }
    const producer = new Producer(this.#kafka);
    const toDelivery = (origin: Origin, record: KafkaMessage) => ({
      message: toMessage(origin, record),
      copy: (labels: Labels) => this.#copy(producer, origin, record, labels),
    });
    const lacksIds = (): void => {
      loop.consumer.log.warn("Kafka has no topic IDs", "stop this consumer before you delete and create a topic again");
    };
    const undoFailed = (topic: string): void => {
      const remedy = "stop the group, and reset its offsets for that topic to the earliest";
      loop.consumer.log.warn(`the group may skip the first records of the recreated topic "${topic}"`, remedy);
    };
    const newConsumer = (deleted: (error: Error) => void, joining: () => void) =>
      this.#consumer(groupId, { deleted, lacksIds, undoFailed }, joining);
    try {
      for (let failures = 0, isChecked = false; !loop.closing.aborted; failures++) {
        try {
          isChecked ||= await this.#checkTopics(loop);
          await new Member(loop, newConsumer, toDelivery, skipTombstones).run(topics, fromBeginning);
        } catch (error) {
          throwIfLasting(error, groupId, isChecked);
          loop.consumer.log.warn("reconnecting to Kafka", explain(error, groupId));
          await loop.pause(failures);
        }
      }
    } finally {
      await producer.close();
    }
  }

  /** @internal */
  async *letters(consumer: string): AsyncGenerator<Letter> {
    const groupId = `${this.#options.groupId}.replay.${pathEscape(consumer)}`;
    const reader = new Reader(this.#consumer(groupId), this.#options.deadLetterTopic);
    try {
      await this.#withAdmin([this.#options.deadLetterTopic], (admin) => reader.findEnds(admin, groupId));
      for await (const entry of reader.read()) {
        if (this.#options.skipTombstones && entry.record.value === null) entry.settle(true);
        else yield this.#letter(entry);
      }
    } catch (cause) {
      throwIfLasting(cause, groupId, false);
      throw mayBeDenied(cause) ? new Error(explain(cause, groupId), { cause }) : cause;
    }
  }

  #consumer(groupId: string, listener?: TopicListener, joining?: () => void): kafkajs.Consumer {
    const own = this.#options.consumer;
    const config = {
      maxWaitTimeInMs: 200, // A paused partition resumes only after the current fetch.
      metadataMaxAge: 30_000, // finds new partitions
      ...own,
      groupId,
      allowAutoTopicCreation: false,
      retry: { retries: 5, ...own?.retry, restartOnFailure: () => Promise.resolve(false) },
    };
    const [consumer, cluster] = withCluster(this.#kafka, () => this.#kafka.consumer(config));
    correctFetches(cluster, listener);
    rejectRecreatedTopics(cluster, listener);
    if (joining) reportJoins(cluster, joining);
    return consumer;
  }

  /** Lists all topics, because a request for a missing one could create it. */
  async #withAdmin(topics: string[], work: (admin: kafkajs.Admin) => Promise<void>): Promise<void> {
    const admin = this.#kafka.admin({ retry: { retries: 2 } });
    try {
      await admin.connect();
      const existing = await admin.listTopics();
      const missing = topics.find((topic) => !existing.includes(topic));
      if (missing) throw misconfigured(`the Kafka topic "${missing}" does not exist, or this user cannot see it`);
      await work(admin);
    } finally {
      await admin.disconnect();
    }
  }

  async #checkTopics(loop: Loop): Promise<true> {
    const { topics, deadLetterTopic: name } = this.#options;
    const resources = [{ type: kafkajs.ConfigResourceTypes.TOPIC, name, configNames: ["cleanup.policy"] }];
    await this.#withAdmin([...topics, name], async (admin) => {
      const response = await admin.describeConfigs({ resources, includeSynonyms: false }).catch((error: unknown) => {
        loop.consumer.log.warn(`cannot check that the topic "${name}" is not compacted`, describe(error));
      });
      if (response?.resources[0]?.configEntries[0]?.configValue.includes("compact")) {
        throw misconfigured(`the topic "${name}" is compacted, which would delete dead letters`);
      }
    });
    return true;
  }

  async #copy(producer: Producer, { topic, partition }: Origin, record: KafkaMessage, labels: Labels): Promise<void> {
    const origin = [topic, `${partition}`, record.offset, (timestampOf(record) ?? new Date()).toISOString()];
    const values = { ...labels, ...Object.fromEntries(ORIGIN.map((name, i) => [name, origin[i]])) };
    for (const count of LABEL_COUNTS) {
      const headers = { ...ownHeaders(record), ...pick(values, (name) => LABELS.slice(0, count).includes(name)) };
      const letter = { key: record.key, value: record.value, headers };
      for (const compression of [None, GZIP]) { // The original may have been compressed.
        try {
          await producer.send(this.#options.deadLetterTopic, letter, compression);
          return;
        } catch (error) {
          if (!kindOf(error).includes("MESSAGE_TOO_LARGE")) throw error;
        }
      }
    }
    throw new Error(`the record is too large; raise max.message.bytes of the topic "${this.#options.deadLetterTopic}"`);
  }

  #letter({ record, settle }: Entry): Letter {
    const { topics } = this.#options;
    const labels = textHeaders(pick(record.headers, (name) => LABELS.includes(name)));
    const [topic = "", partition = "", offset = "", time = ""] = ORIGIN.map((name) => labels[name]);
    const restore = (topic: string, partition: number, offset: string, time: number) =>
      toMessage({ topic, partition }, { ...record, headers: ownHeaders(record), offset, timestamp: `${time}` } as never);
    const times = [Date.parse(time), Number(record.timestamp)];
    const hasOrigin = topic && /^\d+ \d+$/.test(`${partition} ${offset}`) && Number.isFinite(times[0]);
    const message = hasOrigin
      ? restore(topic, Number(partition), offset, Date.parse(time))
      : restore(topics[0] ?? "", -1, "-1", Number(record.timestamp));
    const variant = hasOrigin ? undefined : restore(topics.at(-1) ?? "", 0, "1", 1);
    return { message, variant, labels, times, isForeign: topic !== "" && !topics.includes(topic), settle };
  }
}

/**
 * Pass `publish` to `SqlOutbox.relay`. It waits until all in-sync replicas have an event. The record's key
 * is the event's order key, or else its key.
 */
export class KafkaPublisher {
  readonly #producer: Producer;

  /** `config` is what you would pass to `new Kafka`. */
  constructor(config: KafkaConfig) {
    this.#producer = new Producer(toKafka(config));
  }

  readonly publish: Publisher = async ({ topic, key, orderKey = "", body, allHeaders }) => {
    checkTopic(topic);
    await this.#producer.send(topic, { key: orderKey || key, value: Buffer.from(body), headers: allHeaders });
  };

  /** Call this after the relay has returned. */
  close(): Promise<void> {
    return this.#producer.close();
  }
}

class Producer {
  readonly #producer: kafkajs.Producer;
  readonly #cluster: Cluster;
  #connected: Promise<void> | undefined;
  #closed = false;

  constructor(kafka: kafkajs.Kafka) {
    const config = {
      createPartitioner: kafkajs.Partitioners.DefaultPartitioner, // as in Go and Java
      allowAutoTopicCreation: false,
      retry: { retries: 2 }, // The callers retry too.
    };
    [this.#producer, this.#cluster] = withCluster(kafka, () => kafka.producer(config));
  }

  async send(topic: string, message: Message, compression = None): Promise<void> {
    if (this.#closed) throw invalid("the publisher is closed");
    await (this.#connected ??= this.#producer.connect().catch((error: unknown) => {
      this.#connected = undefined;
      throw error;
    }));
    try {
      const request = { topic, messages: [message], compression, acks: -1, timeout: 15_000 };
      const confirmations = await this.#producer.send(request);
      if (confirmations.length === 0) throw new Error("no broker has confirmed the record");
    } catch (error) {
      if (/UNKNOWN_TOPIC|TOPIC_AUTHORIZATION/.test(kindOf(error))) forgetTopics(this.#cluster, topic);
      throw error;
    }
  }

  async close(): Promise<void> {
    this.#closed = true;
    await this.#connected?.catch(() => undefined);
    await this.#producer.disconnect();
  }
}

function toKafka(config: KafkaConfig): kafkajs.Kafka {
  const { brokers } = config as Partial<KafkaConfig>;
  if (typeof brokers !== "function" && !(Array.isArray(brokers) && brokers.length > 0 && brokers.every(Boolean))) {
    throw invalid("config must be the settings of KafkaJS, with an array of brokers");
  }
  return new kafkajs.Kafka({ logLevel: kafkajs.logLevel.ERROR, ...config });
}

function checkTopic(topic: unknown): void {
  if (typeof topic === "string" && /^(?!\.\.?$)[\w.-]{1,249}$/.test(topic)) return;
  throw invalid(`the Kafka topic "${String(topic)}" must have 1 to 249 letters, digits or "._-"`);
}

/** Returns the names and the protocol's codes of an error and its causes. */
function kindOf(error: unknown): string {
  if (!(error instanceof Error)) return "";
  return `${error.name} ${"type" in error ? String(error.type) : ""} ${kindOf(error.cause)}`;
}

/** KafkaJS does not report why it has found no coordinator. */
function mayBeDenied(error: unknown): boolean {
  return /AUTHORIZATION_FAILED|KafkaJSGroupCoordinatorNotFound/.test(kindOf(error));
}

function explain(error: unknown, groupId: string): string {
  if (!mayBeDenied(error)) return describe(error);
  return `${describe(error)}; check the Read permission on the group "${groupId}" and on the topics that it reads`;
}

/** Some services briefly reject valid credentials, so that ends only a consumer that is starting. */
function throwIfLasting(error: unknown, groupId: string, hasConnected: boolean): void {
  const kind = kindOf(error);
  if (error instanceof KvonceError) throw error;
  if (kind.includes("KafkaJSNotImplemented")) throw misconfigured(`register a codec: ${describe(error)}`, error);
  if (kind.includes("AUTHORIZATION_FAILED") || (!hasConnected && kind.includes("KafkaJSSASLAuthenticationError"))) {
    const details = { code: "NOT_ALLOWED", outcome: "not_applied", cause: error } as const;
    throw errorFor(`Kafka denies access: ${explain(error, groupId)}`, details);
  }
}

/** Matches Go's url.PathEscape, so that all languages share the progress of a replay. */
function pathEscape(text: string): string {
  return text.replace(/[^\w.~$&+=:@-]/gu, (c) => Buffer.from(c).toString("hex").toUpperCase().replace(/../g, "%$&"));
}

/** KafkaJS cannot encode a null value, nor the inherited one that it decodes for a name such as "constructor". */
function ownHeaders(record: KafkaMessage): kafkajs.IHeaders {
  const own = Object.entries(pick(record.headers, (name) => !LABELS.includes(name)));
  const encodable = (value: unknown): Buffer | Buffer[] => {
    if (Array.isArray(value)) return value.filter((each) => typeof each !== "function").flatMap(encodable);
    return Buffer.isBuffer(value) ? value : Buffer.of();
  };
  return Object.fromEntries(own.map(([name, value]) => [name, encodable(value)]));
}

function timestampOf(record: KafkaMessage): Date | undefined {
  const date = new Date(Number(record.timestamp));
  return date.getTime() >= 0 ? date : undefined; // A producer can send any number.
}

function toMessage(origin: Origin, record: KafkaMessage): BrokerMessage {
  return new BrokerMessage({
    ...origin,
    body: record.value ?? "",
    headers: textHeaders(record.headers),
    recordKey: record.key ?? undefined,
    offset: record.offset,
    timestamp: timestampOf(record),
    properties: { headers: record.headers },
  });
}
