// One membership in a Kafka consumer group, from joining until KafkaJS fails.

import type { Consumer, EachBatchPayload, KafkaMessage } from "kafkajs";

import { type Delivery, Lane, type Loop } from "../consumer/loop.js";
import { describe } from "../consumer/message.js";
import { sleepUntil } from "../core/timing.js";
import { missingMember } from "../sql/private-members.js";
import { bufferLoad, COMMIT_MS } from "./kafka-progress.js";
import type { Origin } from "./kafka-record.js";
import type { Sockets } from "./kafkajs-sockets.js";

/**
 * The requests that share a connection with the request to join the group. While they wait behind a
 * join, they can time out although the broker is healthy.
 */
const BEHIND_A_JOIN = ["Heartbeat", "Metadata", "OffsetCommit"];

class Partition extends Lane {
  /** The offset of the first record that is not acknowledged. */
  offset: string | undefined;
  /** The offset after the last batch, including what nothing acknowledges: markers and skipped records. */
  fetched: string | undefined;
  committed: string | undefined;
  resume: (() => void) | undefined;

  constructor(readonly origin: Origin) {
    super();
  }
}

/**
 * A member of a consumer group. It only buffers each batch for the handlers, so that KafkaJS sends
 * heartbeats however long a message takes.
 *
 * KafkaJS's position is therefore ahead of the handlers, and only a completed join rewinds it to
 * the group's commits. A fetch that overlaps a join, or follows a failed one, could pass dropped
 * records. The member then fails and accepts no more records, and the source creates a new one.
 */
export class Member {
  private readonly consumer: Consumer;
  readonly #partitions = new Map<string, Partition>();
  readonly #fetching = new Set<number | undefined>();
  #awaitsJoin = false;
  #failure: Error | undefined;
  #abandonCommit: (() => void) | undefined;

  constructor(
    private readonly loop: Loop,
    create: (fail: (error: Error) => void, joining: () => void) => Consumer,
    sockets: Sockets,
    private readonly toDelivery: (origin: Origin, record: KafkaMessage) => Omit<Delivery, "acknowledge">,
    private readonly skipTombstones: boolean,
  ) {
    const fail = (error: Error): void => {
      this.#failure ??= error;
      this.#drop();
    };
    const consumer = (this.consumer = create(fail, () => (this.#awaitsJoin = true)));
    const { CRASH, END_BATCH_PROCESS, FETCH, FETCH_START, GROUP_JOIN, REBALANCING } = consumer.events;
    consumer.on(CRASH, ({ payload }) => (this.#failure ??= payload.error));
    consumer.on(consumer.events.REQUEST_TIMEOUT, (event) => {
      if (this.#awaitsJoin && BEHIND_A_JOIN.includes(event.payload.apiName)) return;
      fail(sockets.abandon(event));
      this.#abandonCommit?.(); // KafkaJS would retry it with the same coordinator.
    });
    consumer.on(FETCH_START, ({ payload }) => {
      const node = nodeOf(payload);
      if (node === undefined) fail(missingMember("KafkaJS", "the nodeId of a fetch", "skip records after a rebalance"));
      this.#fetching.add(node);
      // KafkaJS does not repeat a failed join. It fetches at its old position, even outside the group.
      if (this.#awaitsJoin) this.#failure ??= new Error("an attempt to rejoin the group did not complete");
    });
    consumer.on(FETCH, ({ payload }) => this.#fetching.delete(nodeOf(payload)));
    consumer.on(END_BATCH_PROCESS, ({ payload }) => {
      const partition = this.#partitions.get(`${payload.topic}/${payload.partition}`);
      // After a failure, batches are discarded.
      if (partition && !this.#failure) partition.fetched = `${BigInt(payload.lastOffset) + 1n}`;
    });
    consumer.on(REBALANCING, () => {
      void this.#commit();
      this.#drop();
    });
    consumer.on(GROUP_JOIN, () => {
      this.#drop();
      this.#awaitsJoin = false;
      // A fetch that is in flight would continue after the records that were just dropped, and we
      // would commit past them.
      if (this.#fetching.size > 0) this.#failure ??= new Error("the group was joined again during a fetch");
    });
  }

  async run(topics: string[], fromBeginning: boolean): Promise<void> {
    try {
      await this.consumer.connect();
      await this.consumer.subscribe({ topics, fromBeginning });
      const eachBatch = (payload: EachBatchPayload) => {
        this.#add(payload);
        return Promise.resolve();
      };
      if (!this.#failure) await this.consumer.run({ autoCommit: false, eachBatch });
      while (!this.#failure && !this.loop.closing.aborted) {
        await sleepUntil(performance.now() + COMMIT_MS, this.loop.closing);
        await this.#awaitCommit();
      }
      await this.#awaitCommit();
      if (this.#failure) throw this.#failure;
    } finally {
      this.#failure ??= new Error("the member has left");
      this.#drop();
      await this.consumer.disconnect().catch(() => undefined);
    }
  }

  #add(payload: EachBatchPayload): void {
    const { batch } = payload;
    if (this.#failure) {
      payload.pause();
      return;
    }
    const origin = { topic: batch.topic, partition: batch.partition };
    const name = `${batch.topic}/${batch.partition}`;
    const partition = this.#partitions.get(name) ?? new Partition(origin);
    this.#partitions.set(name, partition);
    for (const record of batch.messages) {
      partition.offset ??= record.offset;
      if (this.skipTombstones && record.value === null) continue;
      const acknowledge = (): void => {
        partition.offset = `${BigInt(record.offset) + 1n}`;
        if (bufferLoad(partition, this.#partitions.size) <= 0.5) resume(partition);
      };
      this.loop.add(partition, { ...this.toDelivery(origin, record), acknowledge });
    }
    if (bufferLoad(partition, this.#partitions.size) >= 1) partition.resume ??= payload.pause();
  }

  #awaitCommit(): Promise<void> {
    return new Promise((resolve, reject) => {
      this.#abandonCommit = resolve;
      this.#commit().then(resolve, reject);
    });
  }

  async #commit(): Promise<void> {
    const due = [...this.#partitions.values()].flatMap((each) => {
      if (each.deliveries.length === 0) each.offset = each.fetched ?? each.offset;
      return each.offset === undefined || each.offset === each.committed ? [] : [{ each, offset: each.offset }];
    });
    if (due.length === 0) return;
    try {
      await this.consumer.commitOffsets(due.map(({ each, offset }) => ({ ...each.origin, offset })));
      for (const { each, offset } of due) each.committed = offset;
    } catch (error) {
      // The inbox recognizes what is read again.
      if (due.some(({ each }) => !each.lost)) this.loop.consumer.log.warn("cannot commit offsets", describe(error));
    }
  }

  /** Does not wait for handlers, because the inbox makes the next owner wait. */
  #drop(): void {
    this.#awaitsJoin = true;
    for (const partition of this.#partitions.values()) {
      partition.lost = true;
      resume(partition); // It would still be paused if it were assigned again.
    }
    this.#partitions.clear();
  }
}

function resume(partition: Partition): void {
  partition.resume?.();
  partition.resume = undefined;
}

/** KafkaJS's types omit this field. */
function nodeOf(payload: unknown): number | undefined {
  return (payload as { nodeId?: number }).nodeId;
}
