// Ends an idle subscription whose RabbitMQ node is frozen, or cut off from its cluster.

import type { Throttle } from "../consumer/log.js";
import { sleepUntil } from "../core/timing.js";
import { type Connection, type Ending, inTime, Unconfirmed } from "./amqp.js";

const MIN_IDLE_MS = 10_000;
const MAX_IDLE_MS = 60_000;
const NOT_ALLOWED = 530;

/**
 * Removes a binding that does not exist, for which Khepri needs the cluster's majority. A declaration
 * would not do, because a cut-off node responds from its own state. No queue can be named amq.default,
 * and the binding's two names need only the permissions that a source has anyway.
 */
export class IdleProbe {
  #idleSince = 0;
  /** Doubles while no message arrives, because each check writes to every node's disk. */
  #intervalMs = MIN_IDLE_MS;
  /** A channel error is a response too, but the broker logs each one. */
  #refused: boolean;

  constructor(
    private readonly connection: Connection,
    private readonly queue: string,
    private readonly log: Throttle,
    private readonly source: { atChannelLimit: boolean },
  ) {
    [this.#refused, source.atChannelLimit] = [source.atChannelLimit, false]; // The limit may pass.
  }

  postpone(): void {
    this.#idleSince = performance.now();
    this.#intervalMs = MIN_IDLE_MS;
  }

  async watch(subscription: Ending): Promise<void> {
    const ended = new AbortController();
    void subscription.ended.then(() => {
      ended.abort();
    });
    this.postpone();
    while (!subscription.error && !this.#refused) {
      if (performance.now() >= this.#idleSince + this.#intervalMs) {
        this.#intervalMs = Math.min(2 * this.#intervalMs, MAX_IDLE_MS);
        await this.checkNode().catch(subscription.end);
        this.#idleSince = performance.now();
      }
      // A delivery can bring the next check forward, so no sleep exceeds the shortest interval.
      await sleepUntil(Math.min(this.#idleSince + this.#intervalMs, performance.now() + MIN_IDLE_MS), ended.signal);
    }
  }

  async checkNode(): Promise<void> {
    if (this.#refused) return;
    try {
      const channel = await inTime(this.connection.model.createChannel());
      channel.on("error", () => (this.#refused = true));
      await inTime(channel.unbindQueue("amq.default", this.queue, "kvonce-check"));
      await inTime(channel.close());
    } catch (cause) {
      const closed: (Error & { code?: unknown }) | undefined = this.connection.error;
      this.source.atChannelLimit = closed?.code === NOT_ALLOWED;
      const reason = String(closed ?? cause);
      // amqplib has no code for the second error.
      this.#refused ||= this.source.atChannelLimit || reason.includes("No channels left");
      if (!this.#refused) throw new Unconfirmed(`the node may have lost its cluster's majority (${reason})`, { cause });
      this.log.warn("RabbitMQ rejects the idle check, so this worker cannot detect a cut-off node", reason);
    }
  }
}
