// Looks up topics with Confluent's client, and notices those that are deleted and created again.

import confluent, { type IAdminClient, type TopicDescription } from "@confluentinc/kafka-javascript";

import { describe } from "../consumer/message.js";
import { settleBy } from "../core/timing.js";
import { callBroker, Connection, hasCode, type ProblemListener, REQUEST_MS, toError } from "./confluent-client.js";
import { adminSettings, type Settings } from "./confluent-settings.js";

/** Limits the lookups under steady traffic. */
const FRESH_MS = 250;
const NO_ID = "0/0";

export type Topics = Map<string, TopicDescription>;

/**
 * Looks up topics. It borrows a producer's connections, because the library's standalone admin
 * client blocks the event loop as it closes.
 */
export class Admin {
  readonly #connection: Connection;
  #client: IAdminClient | undefined;
  #latest: Promise<unknown> = Promise.resolve();

  constructor(own: Settings, report?: ProblemListener) {
    this.#connection = new Connection(adminSettings(own), report);
  }

  /** Omits the topics that are missing or hidden. Lookups run in turn, so that none uses a discarded producer. */
  find(names: string[]): Promise<Topics> {
    const lookup = this.#latest.then(async () => existing(await this.#describe([...new Set(names)])));
    this.#latest = lookup.catch(() => undefined);
    return lookup;
  }

  close(): Promise<void> {
    return this.#connection.close(this.#latest);
  }

  async #describe(names: string[]): Promise<TopicDescription[]> {
    const producer = await this.#connection.open();
    const admin = (this.#client ??= confluent.AdminClient.createFrom(producer));
    try {
      return await callBroker((done) => {
        admin.describeTopics(names, { timeout: REQUEST_MS }, done);
      }, this.#connection.closing);
    } catch (error) {
      this.#client = undefined;
      this.#connection.discard(producer); // It would keep querying the same hung broker.
      throw error;
    }
  }
}

function existing(descriptions: TopicDescription[]): Topics {
  const topics: Topics = new Map();
  for (const topic of descriptions) {
    if (hasCode(topic.error, "ERR_UNKNOWN_TOPIC_OR_PART", "ERR_TOPIC_AUTHORIZATION_FAILED")) continue;
    if (topic.error?.code) throw toError(topic.error);
    topics.set(topic.name, topic);
  }
  return topics;
}

/** librdkafka continues at its old offsets in a new topic of the same name, and skips its first records. */
export class TopicWatch {
  readonly recreated = new Set<string>();
  /** Why the member must stop, once a topic has lost its first ID. */
  change: Error | undefined;
  readonly #ids: Map<string, string>;
  #freshUntil = 0;
  #isFailing = false;

  constructor(
    private readonly admin: Admin,
    first: Topics,
    private readonly report: ProblemListener,
  ) {
    this.#ids = new Map([...first].map(([name, topic]) => [name, idOf(topic)]));
  }

  get lacksIds(): boolean {
    return [...this.#ids.values()].includes(NO_ID);
  }

  /** Returns whether Kafka has confirmed that no topic has changed. */
  async check(): Promise<boolean> {
    try {
      this.#compare(await this.admin.find([...this.#ids.keys()]));
      [this.#isFailing, this.#freshUntil] = [false, performance.now() + FRESH_MS];
      return !this.change;
    } catch (error) {
      this.#isFailing = true;
      this.report(describe(error));
      return false;
    }
  }

  /** One hung broker must not stop all partitions, so failing lookups prevent only commits. */
  async checkBeforeApplying(): Promise<void> {
    if (this.#isFailing || performance.now() < this.#freshUntil) return;
    await settleBy(this.check(), performance.now() + REQUEST_MS);
  }

  #compare(current: Topics): void {
    for (const [name, first] of this.#ids) {
      const topic = current.get(name);
      if (topic && (first === NO_ID || [first, NO_ID].includes(idOf(topic)))) continue;
      if (topic) this.recreated.add(name);
      this.change ??= new Error(`the topic "${name}" has been deleted or created again, or this user cannot see it`);
    }
  }
}

function idOf({ topicId }: TopicDescription): string {
  return [topicId.mostSignificantBits, topicId.leastSignificantBits].join("/");
}
