// The source and the outbox publisher for Kafka. They need KafkaJS.

import kafkajs, { type ConsumerConfig, type KafkaConfig, type KafkaMessage, type Message } from "kafkajs";

import { accessDenied, checkOptions, missingTopic, permissionHint, replayGroup } from "./brokers/kafka-options.js";
import { type SourceOptions, warnOfMissingIds, warnOfStaleCommit, warnOfStartAtEnd } from "./brokers/kafka-options.js";
import { eventRecord, letterChoices, letterTooLarge, type Origin, toLetters, toMessage } from "./brokers/kafka-record.js";
import { type Cluster, correctFetches, forgetTopics, reportJoins } from "./brokers/kafkajs-fixes.js";
import { type TopicListener, withCluster } from "./brokers/kafkajs-fixes.js";
import { Member } from "./brokers/kafkajs-member.js";
import { Reader } from "./brokers/kafkajs-reader.js";
import { rejectRecreatedTopics } from "./brokers/kafkajs-recreated.js";
import { Sockets } from "./brokers/kafkajs-sockets.js";
import { type Loop, Source } from "./consumer/loop.js";
import { describe, type Labels } from "./consumer/message.js";
import type { Letter } from "./consumer/replay.js";
import { invalid, KvonceError } from "./core/errors.js";
import type { Publisher } from "./outbox/event.js";
import { misconfigured } from "./sql/tables.js";

const { None, GZIP } = kafkajs.CompressionTypes;

export interface KafkaSourceOptions extends SourceOptions {
  /** Further settings of KafkaJS's consumer. Commits are always manual. */
  consumer?: Omit<ConsumerConfig, "groupId"> | undefined;
}

/**
 * Topics for `Consumer.run` and `Consumer.replay`. Prefer `kvonce/confluent-kafka`.
 *
 * Keep `enforceRequestTimeout` on, because the source leaves a silent broker after one
 * `requestTimeout`. KafkaJS needs a codec package for LZ4, zstd and Snappy.
 */
export class KafkaSource extends Source {
  readonly #kafka: kafkajs.Kafka;
  readonly #sockets: Sockets;
  readonly #options: KafkaSourceOptions;

  /** `config` is what you would pass to `new Kafka`. */
  constructor(config: KafkaConfig, options: KafkaSourceOptions) {
    super();
    checkOptions(options);
    [this.#kafka, this.#sockets] = toKafka(config);
    this.#options = options;
  }

  /** @internal */
  async receive(loop: Loop): Promise<void> {
    const { groupId, topics, fromBeginning = true, skipTombstones = false } = this.#options;
    if (!fromBeginning) warnOfStartAtEnd(loop.consumer.log);
    const producer = new Producer(this.#kafka, this.#sockets);
    const toDelivery = (origin: Origin, record: KafkaMessage) => ({
      message: toMessage(origin, record),
      copy: (labels: Labels) => this.#copy(producer, origin, record, labels),
    });
    const lacksIds = (): void => {
      warnOfMissingIds(loop.consumer.log);
    };
    const undoFailed = (topic: string): void => {
      warnOfStaleCommit(loop.consumer.log, topic);
    };
    const newConsumer = (deleted: (error: Error) => void, joining: () => void) =>
      this.#consumer(groupId, { deleted, lacksIds, undoFailed }, joining);
    try {
      for (let failures = 0, isChecked = false; !loop.closing.aborted; failures++) {
        try {
          isChecked ||= await this.#checkTopics(loop);
          await new Member(loop, newConsumer, this.#sockets, toDelivery, skipTombstones).run(topics, fromBeginning);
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
    const groupId = replayGroup(this.#options.groupId, consumer);
    const client = this.#consumer(groupId);
    client.on(client.events.REQUEST_TIMEOUT, this.#sockets.abandon);
    const reader = new Reader(client, this.#options.deadLetterTopic);
    try {
      await this.#withAdmin([this.#options.deadLetterTopic], (admin) => reader.findEnds(admin, groupId));
      yield* toLetters(reader.read(), this.#options);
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
    admin.on(admin.events.REQUEST_TIMEOUT, this.#sockets.abandon);
    try {
      await admin.connect();
      const existing = await admin.listTopics();
      const missing = topics.find((topic) => !existing.includes(topic));
      if (missing) throw missingTopic(missing);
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

  async #copy(producer: Producer, origin: Origin, record: KafkaMessage, labels: Labels): Promise<void> {
    for (const letter of letterChoices(origin, record, labels)) {
      for (const compression of [None, GZIP]) { // The original may have been compressed.
        try {
          await producer.send(this.#options.deadLetterTopic, letter, compression);
          return;
        } catch (error) {
          if (!kindOf(error).includes("MESSAGE_TOO_LARGE")) throw error;
        }
      }
    }
    throw letterTooLarge(this.#options.deadLetterTopic);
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
    this.#producer = new Producer(...toKafka(config));
  }

  readonly publish: Publisher = async (event) => {
    await this.#producer.send(event.topic, eventRecord(event));
  };

  /** Call this after the relay has returned. */
  close(): Promise<void> {
    return this.#producer.close();
  }
}

class Producer {
  readonly #producer: kafkajs.Producer;
  readonly #cluster: Cluster;
  readonly #timeoutMs: number;
  #connected: Promise<void> | undefined;
  #closed = false;

  constructor(kafka: kafkajs.Kafka, sockets: Sockets) {
    // A leader that waits for a follower must respond before it counts as silent.
    this.#timeoutMs = Math.ceil(Math.min(15_000, (sockets.config.requestTimeout ?? Infinity) / 2));
    const config = {
      createPartitioner: kafkajs.Partitioners.DefaultPartitioner, // as in Go and Java
      allowAutoTopicCreation: false,
      retry: { retries: 2 }, // The callers retry too.
    };
    [this.#producer, this.#cluster] = withCluster(kafka, () => kafka.producer(config));
    this.#producer.on(this.#producer.events.REQUEST_TIMEOUT, sockets.abandon);
  }

  async send(topic: string, message: Message, compression = None): Promise<void> {
    if (this.#closed) throw invalid("the publisher is closed");
    await (this.#connected ??= this.#producer.connect().catch((error: unknown) => {
      this.#connected = undefined;
      throw error;
    }));
    try {
      const request = { topic, messages: [message], compression, acks: -1, timeout: this.#timeoutMs };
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

function toKafka(config: KafkaConfig): [kafkajs.Kafka, Sockets] {
  const { brokers } = config as Partial<KafkaConfig>;
  if (typeof brokers !== "function" && !(Array.isArray(brokers) && brokers.length > 0 && brokers.every(Boolean))) {
    throw invalid("config must be the settings of KafkaJS, with an array of brokers");
  }
  const sockets = new Sockets({ ...config });
  const connections = { brokers: sockets.brokers, socketFactory: sockets.connect };
  return [new kafkajs.Kafka({ logLevel: kafkajs.logLevel.ERROR, ...config, ...connections }), sockets];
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
  return `${describe(error)}; ${permissionHint(groupId)}`;
}

/** Some services briefly reject valid credentials, so that ends only a consumer that is starting. */
function throwIfLasting(error: unknown, groupId: string, hasConnected: boolean): void {
  const kind = kindOf(error);
  if (error instanceof KvonceError) throw error;
  if (error instanceof Error && error.cause instanceof KvonceError) throw error.cause; // KafkaJS wraps that of a fetch.
  if (kind.includes("KafkaJSNotImplemented")) throw misconfigured(`register a codec: ${describe(error)}`, error);
  if (kind.includes("AUTHORIZATION_FAILED") || (!hasConnected && kind.includes("KafkaJSSASLAuthenticationError"))) {
    throw accessDenied(explain(error, groupId), error);
  }
}
