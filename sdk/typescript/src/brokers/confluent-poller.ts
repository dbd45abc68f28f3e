// Drives Confluent's consumer without keeping one of libuv's threads busy.

import { setImmediate, setTimeout } from "node:timers/promises";

import confluent, { type KafkaConsumer, type LibrdKafkaError, type Message } from "@confluentinc/kafka-javascript";
import type { TopicPartition, TopicPartitionOffset } from "@confluentinc/kafka-javascript";

import { describe } from "../consumer/message.js";
import { call, callBroker, connect, create, hasCode, hasCoordinatorMoved, isDenied } from "./confluent-client.js";
import { type ProblemListener, REQUEST_MS } from "./confluent-client.js";
import type { Settings } from "./confluent-settings.js";

const IDLE_MS = 10;

interface Rebalance {
  isAssignment: boolean;
  partitions: TopicPartition[];
}

/** These methods are in the library's API reference, but not in its type declarations. */
interface Cooperative {
  rebalanceProtocol(): string;
  incrementalAssign(partitions: TopicPartition[]): unknown;
  incrementalUnassign(partitions: TopicPartition[]): unknown;
}

/**
 * A poll runs in another thread, and its records can arrive after the event of a later rebalance. Applied
 * to the new assignment, they would let a commit pass unread records. So the assignment, the paused
 * partitions and the position must only be used between polls.
 */
export class Poller {
  readonly client: KafkaConsumer & Cooperative;
  readonly #rebalances: Rebalance[] = [];
  readonly #commits: { name: string; settle: (error: LibrdKafkaError | undefined) => void }[] = [];
  #fatal: Error | undefined;
  #isDrained = false;
  #isClosing = false;

  constructor(
    private readonly settings: Settings,
    private readonly report: ProblemListener,
  ) {
    const callbacks = { rebalance_cb: this.#onRebalance.bind(this) };
    this.client = create(confluent.KafkaConsumer, { ...settings, ...callbacks }) as KafkaConsumer & Cooperative;
    this.client.setDefaultConsumeTimeout(0);
    this.client.on("offset.commit", this.#onCommit.bind(this));
    // A poll's error lacks the reason.
    this.client.on("event.log", ({ fac, message }: { fac: string; message: string }) => {
      if (fac === "FATAL") this.#fatal = new Error(message);
    });
  }

  connect(signal?: AbortSignal): Promise<void> {
    return connect(this.client, this.report, signal);
  }

  /** Throws only the errors from which librdkafka does not recover. */
  async poll(): Promise<Message[]> {
    const records = await this.#consume().catch((error: unknown) => {
      if (isDenied(error) || hasCoordinatorMoved(error) || hasCode(error, "ERR__FATAL")) throw this.#fatal ?? error;
      this.report(describe(error));
      return [];
    });
    if (this.#fatal) throw this.#fatal;
    return records;
  }

  /** Completes the rebalances that earlier polls have announced. */
  async rebalance(beforeRevoking?: (partitions: TopicPartition[]) => Promise<void>): Promise<void> {
    for (let next = this.#rebalances[0]; next; next = this.#rebalances[0]) {
      const { isAssignment, partitions } = next;
      if (!isAssignment) await beforeRevoking?.(partitions);
      this.#rebalances.shift();
      if (this.client.rebalanceProtocol() === "COOPERATIVE") {
        this.client[isAssignment ? "incrementalAssign" : "incrementalUnassign"](partitions);
      } else if (isAssignment) this.client.assign(partitions);
      else this.client.unassign();
    }
  }

  /** Commits the offsets. The promise settles only during a later poll. */
  commit(offsets: TopicPartitionOffset[]): Promise<void> {
    return call<undefined>((done) => {
      this.client.commit(offsets);
      const settle = (error: LibrdKafkaError | undefined): void => {
        done(error, undefined);
      };
      this.#commits.push({ name: nameOfCommit(offsets), settle });
    });
  }

  /**
   * Discards records until the last commits have ended, and then disconnects. The library would wait for
   * them in a thread, which even `process.exit` must wait for.
   */
  async closeAfter(lastCommits: Promise<void>): Promise<void> {
    const ended = new AbortController();
    void Promise.allSettled([lastCommits]).then(() => {
      ended.abort();
    });
    await this.#discardUntil(() => ended.signal.aborted);
    await this.#leave().catch(() => undefined);
    this.#isClosing = true;
    await callBroker((done) => this.client.disconnect(done));
    await lastCommits;
  }

  /**
   * A disconnect that revokes partitions waits for the event loop, so `process.exit` would deadlock with it.
   * A static member keeps that risk, because it would otherwise lose its place in the group.
   */
  async #leave(): Promise<void> {
    if (this.settings["group.instance.id"] || this.client.subscription().length === 0) return;
    this.client.unsubscribe();
    const deadline = performance.now() + REQUEST_MS;
    await this.#discardUntil(() => this.client.assignments().length === 0 || performance.now() > deadline);
  }

  async #discardUntil(isDone: () => boolean): Promise<void> {
    do {
      await this.#consume().catch(() => undefined);
      await setImmediate(); // delivers the poll's events
      await this.rebalance().catch(() => undefined);
    } while (!isDone());
  }

  /** Takes one record, because the library discards an error that follows records, and some are not repeated. */
  async #consume(): Promise<Message[]> {
    if (this.#isDrained) await setTimeout(IDLE_MS);
    this.#isDrained = true;
    const records = await call<Message[]>((done) => {
      this.client.consume(1, done);
    });
    this.#isDrained = records.length === 0;
    return records;
  }

  #onRebalance(event: LibrdKafkaError, partitions: TopicPartition[]): void {
    try {
      if (this.#isClosing) this.client.unassign(); // A closing consumer accepts this under every protocol.
      else this.#rebalances.push({ isAssignment: hasCode(event, "ERR__ASSIGN_PARTITIONS"), partitions });
    } catch (error) {
      this.report(describe(error));
    }
  }

  /** A commit that librdkafka retries can be overtaken. */
  #onCommit(error: LibrdKafkaError | undefined, offsets: TopicPartitionOffset[]): void {
    const name = nameOfCommit(offsets);
    const index = this.#commits.findIndex((commit) => commit.name === name);
    this.#commits.splice(Math.max(index, 0), 1)[0]?.settle(error);
  }
}

export function nameOf({ topic, partition }: TopicPartition): string {
  return `${topic}/${partition}`;
}

function nameOfCommit(offsets: TopicPartitionOffset[]): string {
  return offsets.map((each) => `${nameOf(each)}/${each.offset}`).sort().join();
}
