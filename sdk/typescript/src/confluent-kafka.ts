// The source and the outbox publisher for Kafka. They need @confluentinc/kafka-javascript.

import confluent from "@confluentinc/kafka-javascript";
import type { ConsumerGlobalConfig, ProducerGlobalConfig, ProducerTopicConfig } from "@confluentinc/kafka-javascript";

import { create, hasCode, isDenied, LoginError, type ProblemListener } from "./brokers/confluent-client.js";
import { Member } from "./brokers/confluent-member.js";
import { Poller } from "./brokers/confluent-poller.js";
import { Producer } from "./brokers/confluent-producer.js";
import { Reader } from "./brokers/confluent-reader.js";
import { checkConfig, letterSettings, memberSettings, publisherSettings } from "./brokers/confluent-settings.js";
import { replaySettings, type Settings } from "./brokers/confluent-settings.js";
import { Admin, type Topics, TopicWatch } from "./brokers/confluent-topics.js";
import { accessDenied, checkOptions, missingTopic, permissionHint, replayGroup } from "./brokers/kafka-options.js";
import { type SourceOptions, warnOfMissingIds, warnOfStartAtEnd } from "./brokers/kafka-options.js";
import { eventRecord, letterChoices, letterTooLarge, toLetters, toMessage } from "./brokers/kafka-record.js";
import type { NewRecord } from "./brokers/kafka-record.js";
import { type Loop, Source } from "./consumer/loop.js";
import { describe } from "./consumer/message.js";
import type { Letter } from "./consumer/replay.js";
import { KvonceError } from "./core/errors.js";
import type { Publisher } from "./outbox/event.js";

/** The settings of librdkafka, with "bootstrap.servers". */
export type KafkaConfig = ProducerGlobalConfig & ProducerTopicConfig;

export interface KafkaSourceOptions extends SourceOptions {
  /** Further settings of librdkafka's consumer. Commits are always manual. */
  consumer?: ConsumerGlobalConfig | undefined;
}

/**
 * Topics for `Consumer.run` and `Consumer.replay`. It cannot check that the dead-letter topic is
 * not compacted.
 *
 * It ignores the settings for automatic commits and topic creation, and callbacks for rebalances,
 * commits and delivery reports. With `group.instance.id`, let a stopping `run` return before you
 * call `process.exit()`, which can otherwise hang.
 */
export class KafkaSource extends Source {
  readonly #config: Settings;
  readonly #memberSettings: Settings;
  readonly #options: SourceOptions;

  constructor(config: KafkaConfig, options: KafkaSourceOptions) {
    super();
    checkOptions(options);
    this.#config = checkConfig(config);
    this.#memberSettings = memberSettings({ ...config, ...options.consumer }, options);
    this.#options = { ...options, topics: [...new Set(options.topics)] };
    create(confluent.KafkaConsumer, this.#memberSettings); // rejects unknown settings now
  }

  /** @internal */
  async receive(loop: Loop): Promise<void> {
    if (this.#options.fromBeginning === false) warnOfStartAtEnd(loop.consumer.log);
    const report = warner(loop, "Kafka reports");
    const [admin, producer] = [new Admin(this.#config, report), new Producer(letterSettings(this.#config), report)];
    try {
      await this.#keepJoined(loop, admin, producer);
    } finally {
      await Promise.all([admin.close(), producer.close()]);
    }
  }

  /** @internal */
  async *letters(consumer: string): AsyncGenerator<Letter> {
    const [groupId, topic] = [replayGroup(this.#options.groupId, consumer), this.#options.deadLetterTopic];
    const admin = new Admin(this.#config);
    try {
      const found = await requireTopics(admin, [topic]).finally(() => admin.close());
      const partitions = found.get(topic)?.partitions.map(({ partition }) => partition) ?? [];
      const reader = new Reader(replaySettings(this.#memberSettings, groupId), topic);
      yield* toLetters(reader.read(partitions), this.#options);
    } catch (error) {
      throwIfLasting(error, groupId, false);
      if (!hasCode(error, "ERR__TIMED_OUT")) throw error;
      throw new Error("a Kafka broker has not responded in time; run the replay again", { cause: error });
    }
  }

  async #keepJoined(loop: Loop, admin: Admin, producer: Producer): Promise<void> {
    const { groupId, topics, deadLetterTopic } = this.#options;
    const isRunning = () => !loop.closing.aborted;
    for (let failures = 0, isChecked = false; isRunning(); failures++) {
      try {
        await producer.connect();
        if (!isChecked) await requireTopics(admin, [...topics, deadLetterTopic]);
        isChecked = true;
        await this.#join(loop, admin, producer);
      } catch (error) {
        throwIfLasting(error, groupId, isChecked);
        if (isRunning()) loop.consumer.log.warn("reconnecting to Kafka", describe(error));
        await loop.pause(failures);
      }
    }
  }

  async #join(loop: Loop, admin: Admin, producer: Producer): Promise<void> {
    const awaited = (topic: string) => new Error(`the topic "${topic}" has been deleted, or this user cannot see it`);
    const topics = await requireTopics(admin, this.#options.topics, awaited);
    const watch = new TopicWatch(admin, topics, warner(loop, "cannot check the topics' IDs, so commits wait"));
    if (watch.lacksIds) warnOfMissingIds(loop.consumer.log);
    const poller = new Poller(this.#memberSettings, warner(loop, "Kafka's consumer reports"));
    await new Member(loop, poller, watch, this.#options, (origin, record) => ({
      message: toMessage(origin, record),
      copy: (labels) => this.#copy(producer, letterChoices(origin, record, labels)),
    })).run();
  }

  async #copy(producer: Producer, choices: NewRecord[]): Promise<void> {
    for (const letter of choices) {
      try {
        await producer.send(this.#options.deadLetterTopic, letter);
        return;
      } catch (error) {
        if (!hasCode(error, "ERR_MSG_SIZE_TOO_LARGE")) throw error;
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

  constructor(config: KafkaConfig) {
    const settings = publisherSettings(checkConfig(config));
    create(confluent.Producer, settings); // rejects unknown settings now
    this.#producer = new Producer(settings);
  }

  readonly publish: Publisher = async (event, signal) => {
    await this.#producer.sendUntil(event.topic, eventRecord(event), signal);
  };

  /** Call this after the relay has returned. */
  close(): Promise<void> {
    return this.#producer.close();
  }
}

async function requireTopics(admin: Admin, names: string[], toError = missingTopic): Promise<Topics> {
  const topics = await admin.find(names);
  const missing = names.find((name) => !topics.has(name));
  if (missing) throw toError(missing);
  return topics;
}

function warner(loop: Loop, kind: string): ProblemListener {
  return (text) => {
    loop.consumer.log.warn(kind, text);
  };
}

/** Some services briefly reject valid credentials, so that ends only a consumer that is starting. */
function throwIfLasting(error: unknown, groupId: string, hasConnected: boolean): void {
  if (error instanceof KvonceError) throw error;
  if (isDenied(error)) throw accessDenied(`${describe(error)}; ${permissionHint(groupId)}`, error);
  if (error instanceof LoginError && !hasConnected) throw accessDenied(error.message, error);
}
