// Reads a dead-letter topic once, and stores the progress in the offsets of a group.

import { setTimeout } from "node:timers/promises";

import type { Admin, Consumer, KafkaMessage } from "kafkajs";

import { ReplayProgress } from "./kafka-progress.js";
import type { Entry } from "./kafka-record.js";

/** KafkaJS cannot read without joining a group, so a rebalance ends the replay. */
export class Reader {
  /** The end offsets of the partitions, and which of them remain to be fetched. */
  readonly #ends = new Map<number, bigint>();
  readonly #unread = new Set<number>();
  readonly #batches: { partition: number; records: KafkaMessage[]; resume: () => void }[] = [];
  readonly #progress = new ReplayProgress();
  #failure: Error | undefined;

  constructor(
    private readonly consumer: Consumer,
    private readonly topic: string,
  ) {}

  async findEnds(admin: Admin, groupId: string): Promise<void> {
    const [commits] = await admin.fetchOffsets({ groupId, topics: [this.topic] });
    for (const { partition, low, high } of await admin.fetchTopicOffsets(this.topic)) {
      const committed = commits?.partitions.find((each) => each.partition === partition)?.offset;
      this.#ends.set(partition, BigInt(high));
      if (low !== high && committed !== high) this.#unread.add(partition);
    }
  }

  async *read(): AsyncGenerator<Entry> {
    if (this.#unread.size === 0) return;
    try {
      await this.#start();
      while (this.#unread.size > 0 || this.#batches.length > 0) {
        if (this.#failure) throw this.#failure;
        const batch = this.#batches.shift();
        if (!batch) await setTimeout(20);
        for (const record of batch?.records ?? []) yield this.#progress.entry(batch?.partition ?? 0, record);
        if (batch && this.#unread.has(batch.partition)) batch.resume();
      }
    } finally {
      await this.#commit().finally(() => this.consumer.disconnect());
    }
  }

  async #start(): Promise<void> {
    const { consumer, topic } = this;
    let joins = 0;
    consumer.on(consumer.events.CRASH, ({ payload }) => (this.#failure ??= payload.error));
    consumer.on(consumer.events.GROUP_JOIN, ({ payload }) => {
      if (++joins === 1 && (payload.memberAssignment[topic]?.length ?? 0) >= this.#ends.size) return;
      this.#failure ??= new Error("the replay's group has changed; run the replay again, one at a time");
    });
    // This event also reports the batches that have only aborted records or markers.
    consumer.on(consumer.events.END_BATCH_PROCESS, ({ payload: { partition, lastOffset } }) => {
      if (BigInt(lastOffset) + 1n >= (this.#ends.get(partition) ?? 0n)) this.#unread.delete(partition);
    });
    await consumer.connect();
    await consumer.subscribe({ topics: [topic], fromBeginning: true });
    await consumer.run({
      autoCommit: false,
      eachBatch: (payload) => {
        const { partition, messages } = payload.batch;
        const records = messages.filter(({ offset }) => BigInt(offset) < (this.#ends.get(partition) ?? 0n));
        this.#batches.push({ partition, records, resume: payload.pause() });
        return Promise.resolve();
      },
    });
  }

  async #commit(): Promise<void> {
    const offsets = this.#progress.offsets(this.topic);
    if (!this.#failure && offsets.length > 0) await this.consumer.commitOffsets(offsets);
  }
}
