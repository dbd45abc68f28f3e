// How far a Kafka source reads ahead and what it commits, for both client libraries.

import type { Lane } from "../consumer/loop.js";
import type { Entry, StoredRecord } from "./kafka-record.js";

export const COMMIT_MS = 1000;
/** The records of all partitions. */
const MAX_BUFFERED = 10_000;
const MAX_BUFFERED_BYTES = 32 << 20;

/** Returns how much of its share of the buffer a partition uses. */
export function bufferLoad({ deliveries, size }: Lane, partitionCount: number): number {
  const used = Math.max(deliveries.length / MAX_BUFFERED, size / MAX_BUFFERED_BYTES);
  return used * Math.min(Math.max(partitionCount, 4), 100);
}

/** Each partition's offset of the first dead letter that was left, or else of the next one. */
export class ReplayProgress {
  readonly #partitions = new Map<number, { offset: bigint; hasLeft: boolean }>();

  entry(partition: number, record: StoredRecord): Entry {
    const settle = (remove: boolean): void => {
      if (this.#partitions.get(partition)?.hasLeft) return;
      this.#partitions.set(partition, { offset: BigInt(record.offset) + (remove ? 1n : 0n), hasLeft: !remove });
    };
    return { record, settle };
  }

  offsets(topic: string): { topic: string; partition: number; offset: string }[] {
    return [...this.#partitions].map(([partition, { offset }]) => ({ topic, partition, offset: `${offset}` }));
  }
}
