// Reads a dead-letter topic once with Confluent's client, and stores the progress in the offsets of a group.

import { setTimeout } from "node:timers/promises";

import type { Message, TopicPartition } from "@confluentinc/kafka-javascript";

import { describe } from "../consumer/message.js";
import { callBroker, hasCoordinatorMoved, REQUEST_MS } from "./confluent-client.js";
import { Poller } from "./confluent-poller.js";
import { toRecord } from "./confluent-record.js";
import type { Settings } from "./confluent-settings.js";
import { ReplayProgress } from "./kafka-progress.js";
import type { Entry } from "./kafka-record.js";

const SILENCE_MS = 60_000;
const RETRY_MS = 1000;

export class Reader {
  readonly #poller: Poller;
  readonly #progress = new ReplayProgress();
  #problem = "no broker has responded";

  constructor(
    settings: Settings,
    private readonly topic: string,
  ) {
    this.#poller = new Poller(settings, (text) => (this.#problem = text));
  }

  async *read(partitions: number[]): AsyncGenerator<Entry> {
    await this.#poller.connect();
    try {
      const ends = new Map<number, number>();
      for (const partition of partitions) ends.set(partition, await this.#findEnd(partition));
      yield* this.#readUntil(ends);
    } finally {
      await this.#poller.closeAfter(this.#commit());
    }
  }

  async #findEnd(partition: number): Promise<number> {
    const { highOffset } = await callBroker<{ highOffset: number }>((done) => {
      this.#poller.client.queryWatermarkOffsets(this.topic, partition, 2 * REQUEST_MS, done);
    });
    return highOffset;
  }

  async *#readUntil(ends: Map<number, number>): AsyncGenerator<Entry> {
    const [{ client }, { topic }, unread] = [this.#poller, this, new Set(ends.keys())];
    client.on("partition.eof", ({ partition }: TopicPartition) => unread.delete(partition));
    const assignment = [...unread].map((partition) => ({ topic, partition }));
    client.assign(assignment);
    for (let deadline = performance.now() + SILENCE_MS; unread.size > 0; ) {
      if (performance.now() > deadline) throw new Error(`cannot read the topic "${topic}": ${this.#problem}`);
      for (const message of await this.#poll(assignment)) {
        const { partition, offset } = message;
        if (offset < (ends.get(partition) ?? 0)) {
          yield this.#progress.entry(partition, toRecord(message));
          deadline = performance.now() + SILENCE_MS;
        } else unread.delete(partition);
      }
    }
  }

  async #poll(assignment: TopicPartition[]): Promise<Message[]> {
    try {
      return await this.#poller.poll();
    } catch (error) {
      if (!hasCoordinatorMoved(error)) throw error;
      this.#problem = describe(error);
      await setTimeout(RETRY_MS);
      this.#poller.client.assign(assignment); // One request has all offsets, so no partition has started.
      return [];
    }
  }

  async #commit(): Promise<void> {
    const offsets = this.#progress.offsets(this.topic).map((each) => ({ ...each, offset: Number(each.offset) }));
    if (offsets.length > 0) await this.#poller.commit(offsets);
  }
}
