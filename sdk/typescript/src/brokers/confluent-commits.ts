// Commits a member's offsets, but not to a topic that was created again.

import { setTimeout } from "node:timers/promises";

import type { TopicPartitionOffset } from "@confluentinc/kafka-javascript";

import type { Throttle } from "../consumer/log.js";
import { describe } from "../consumer/message.js";
import { callBroker, hasCode, REQUEST_MS } from "./confluent-client.js";
import { nameOf, type Poller } from "./confluent-poller.js";
import type { TopicWatch } from "./confluent-topics.js";
import { warnOfStaleCommit } from "./kafka-options.js";
import { COMMIT_MS } from "./kafka-progress.js";

const UNDO_ATTEMPTS = 5;

export class Commits {
  readonly #running = new Set<Promise<unknown>>();
  /** A commit has no topic ID, so one that stalls can reach a new topic. No check has followed these yet. */
  readonly #unchecked = new Map<string, TopicPartitionOffset>();

  constructor(
    private readonly poller: Poller,
    private readonly topics: TopicWatch,
    private readonly log: Throttle,
  ) {}

  get needsCheck(): boolean {
    return this.#unchecked.size > 0;
  }

  /** Returns whether offsets may be sent now. */
  async check(): Promise<boolean> {
    const earlier = [...this.#unchecked];
    if (!(await this.topics.check())) return false;
    for (const [name, offset] of earlier) if (this.#unchecked.get(name) === offset) this.#unchecked.delete(name);
    return true;
  }

  /** Returns whether Kafka has stored the offsets. If not, the inbox recognizes what is read again. */
  async send(offsets: TopicPartitionOffset[]): Promise<boolean> {
    if (offsets.length === 0) return true;
    const commit = this.poller.commit(offsets);
    this.#running.add(commit);
    try {
      await commit;
      return true;
    } catch (error) {
      if (!hasCode(error, "ERR_REBALANCE_IN_PROGRESS")) this.log.warn("cannot commit offsets", describe(error));
      return false;
    } finally {
      this.#running.delete(commit);
      for (const offset of offsets) this.#unchecked.set(nameOf(offset), offset);
    }
  }

  /** Under KIP-848, an idle partition's offset would expire, and the group would read it from the start. */
  async renew(): Promise<void> {
    const { client } = this.poller;
    const stored = await callBroker<TopicPartitionOffset[]>((done) => client.committed(REQUEST_MS, done)).catch(() => []);
    if (await this.check()) await this.send(stored.filter(({ offset }) => offset >= 0));
  }

  /** Waits for the running commits, and undoes those that may have reached a new topic. */
  async finish(): Promise<void> {
    await Promise.allSettled(this.#running);
    if (this.needsCheck) await this.check();
    const stale = [...this.#unchecked.values()].filter(({ topic }) => this.topics.recreated.has(topic));
    for (let attempt = 0; attempt < UNDO_ATTEMPTS; attempt++) {
      if (await this.send(stale.map(({ topic, partition }) => ({ topic, partition, offset: 0 })))) return;
      await setTimeout(COMMIT_MS); // The new topic may have caused a rebalance.
    }
    for (const { topic } of stale) warnOfStaleCommit(this.log, topic);
  }
}
