// One membership in a Kafka consumer group, with Confluent's client.

import type { Message, TopicPartition } from "@confluentinc/kafka-javascript";

import { type Delivery, Lane, type Loop } from "../consumer/loop.js";
import { settleBy } from "../core/timing.js";
import { REQUEST_MS } from "./confluent-client.js";
import { Commits } from "./confluent-commits.js";
import { nameOf, type Poller } from "./confluent-poller.js";
import { toRecord } from "./confluent-record.js";
import type { TopicWatch } from "./confluent-topics.js";
import type { SourceOptions } from "./kafka-options.js";
import { bufferLoad, COMMIT_MS } from "./kafka-progress.js";
import type { Origin, StoredRecord } from "./kafka-record.js";

/** How often topics are checked while there is nothing to commit. */
const IDLE_CHECK_MS = 5000;
const RENEW_MS = 600_000;

class Partition extends Lane {
  committed: number | undefined;
  isPaused = false;

  constructor(
    readonly origin: Origin,
    /** The offset of the first record that is not acknowledged. */
    public offset: number,
  ) {
    super();
  }
}

/**
 * A member of a consumer group. It only buffers records for the handlers and continues to poll, so
 * that it stays in the group however long a message takes.
 */
export class Member {
  readonly #partitions = new Map<string, Partition>();
  readonly #commits: Commits;
  readonly #due = { commit: 0, check: 0, renewal: performance.now() + RENEW_MS };
  #committing: Promise<void> | undefined;

  constructor(
    private readonly loop: Loop,
    private readonly poller: Poller,
    private readonly topics: TopicWatch,
    private readonly options: SourceOptions,
    private readonly toDelivery: (origin: Origin, record: StoredRecord) => Omit<Delivery, "acknowledge">,
  ) {
    this.#commits = new Commits(poller, topics, loop.consumer.log);
  }

  async run(): Promise<void> {
    await this.poller.connect(this.loop.closing);
    try {
      this.poller.client.subscribe(this.options.topics);
      while (!this.loop.closing.aborted) await this.#step();
      this.#passSkippedOffsets();
    } finally {
      await this.poller.closeAfter(this.#commitLast());
    }
  }

  async #step(): Promise<void> {
    const records = await this.poller.poll();
    if (records.length > 0) await this.topics.checkBeforeApplying();
    if (this.topics.change) throw this.topics.change;
    for (const record of records) this.#add(record);
    await this.poller.rebalance((revoked) => this.#release(revoked));
    for (const partition of this.#partitions.values()) {
      this.#setPaused(partition, bufferLoad(partition, this.#partitions.size) >= (partition.isPaused ? 0.5 : 1));
    }
    if (this.#committing || performance.now() < this.#due.commit) return;
    this.#due.commit = performance.now() + COMMIT_MS;
    this.#passSkippedOffsets();
    this.#committing = this.#commitRegularly().finally(() => (this.#committing = undefined));
  }

  #add(message: Message): void {
    const [origin, { offset }] = [{ topic: message.topic, partition: message.partition }, message];
    const partition = this.#partitions.get(nameOf(origin)) ?? new Partition(origin, offset);
    this.#partitions.set(nameOf(origin), partition);
    if (this.options.skipTombstones && message.value === null) return;
    const acknowledge = (): void => {
      partition.offset = offset + 1;
    };
    this.loop.add(partition, { ...this.toDelivery(origin, toRecord(message)), acknowledge });
  }

  #setPaused(partition: Partition, isPaused: boolean): void {
    if (partition.isPaused !== isPaused) this.poller.client[isPaused ? "pause" : "resume"]([partition.origin]);
    partition.isPaused = isPaused;
  }

  /** Nothing acknowledges a transaction's marker or a skipped record, which would count as lag. */
  #passSkippedOffsets(): void {
    for (const position of this.poller.client.position()) {
      const partition = this.#partitions.get(nameOf(position));
      if (partition?.deliveries.length === 0 && position.offset >= 0) partition.offset = position.offset;
    }
  }

  /** Does not wait for handlers, because the inbox makes the next owner wait. librdkafka waits for the commit. */
  async #release(revoked: TopicPartition[]): Promise<void> {
    const partitions = revoked.flatMap((each) => this.#partitions.get(nameOf(each)) ?? []);
    this.#drop(partitions);
    for (const partition of partitions) this.#setPaused(partition, false); // A pause outlasts the assignment.
    if (!partitions.some(hasAdvanced)) return;
    if (await settleBy(this.#commits.check(), performance.now() + REQUEST_MS)) void this.#commit(partitions);
  }

  #drop(partitions: Partition[]): void {
    for (const partition of partitions) {
      partition.lost = true;
      this.#partitions.delete(nameOf(partition.origin));
    }
  }

  async #commitRegularly(): Promise<void> {
    const now = performance.now();
    if (now >= this.#due.renewal) {
      this.#due.renewal = now + RENEW_MS;
      await this.#commits.renew();
    }
    if (now < this.#due.check && !this.#commits.needsCheck && ![...this.#partitions.values()].some(hasAdvanced)) return;
    this.#due.check = now + IDLE_CHECK_MS;
    if (await this.#commits.check()) await this.#commit([...this.#partitions.values()]);
  }

  async #commitLast(): Promise<void> {
    const partitions = [...this.#partitions.values()];
    this.#drop(partitions);
    await this.#committing;
    if (partitions.some(hasAdvanced) && (await this.#commits.check())) await this.#commit(partitions);
    await this.#commits.finish();
  }

  async #commit(partitions: Partition[]): Promise<void> {
    const due = partitions.filter(hasAdvanced).map((each) => ({ each, offset: each.offset }));
    if (!(await this.#commits.send(due.map(({ each, offset }) => ({ ...each.origin, offset }))))) return;
    for (const { each, offset } of due) each.committed = offset;
  }
}

function hasAdvanced({ offset, committed }: Partition): boolean {
  return offset !== committed;
}
