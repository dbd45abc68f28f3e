// Ends an idle subscription whose RabbitMQ node is frozen, or cut off from its cluster.
//
// A cut-off node keeps its connections open, but delivers nothing. To a consumer, that looks like
// an empty queue. So while no message arrives, the probe sends a request that only a node in
// contact with a majority of its cluster can complete. If that fails, the subscription ends and the
// source reconnects.

import type { Throttle } from "../consumer/log.js";
import { sleepUntil } from "../core/timing.js";
import { type Connection, type Ending, inTime, Unconfirmed } from "./amqp.js";

/** The shortest and the longest time without a message before the node is checked. */
const MIN_IDLE_MS = 10_000;
const MAX_IDLE_MS = 60_000;
/**
 * The AMQP reply code with which RabbitMQ closes a connection that opens more channels than
 * allowed.
 */
const NOT_ALLOWED = 530;

/** The part of a source's state that outlives a connection, and so its probe. */
interface SourceState {
  /** Whether the last check has closed the connection, because it needed one channel too many. */
  atChannelLimit: boolean;
}

/** Checks the node of one subscription. */
export class IdleProbe {
  /** When the last message arrived or the last check ended, as a value of `performance.now()`. */
  #idleSince = 0;
  /** Doubles while no message arrives, because each check writes to every node's disk. */
  #intervalMs = MIN_IDLE_MS;
  /**
   * Whether the broker does not permit the check, which is then never repeated. A rejection shows
   * that the node responds, but the broker logs each one.
   */
  #disabled: boolean;

  constructor(
    private readonly connection: Connection,
    private readonly queue: string,
    private readonly log: Throttle,
    private readonly source: SourceState,
  ) {
    // Another check would close this connection too. The next one tries again, as the limit may
    // have changed.
    this.#disabled = source.atChannelLimit;
    source.atChannelLimit = false;
  }

  /** Restarts the idle period. Call it for each message, which proves that the node works. */
  postpone(): void {
    this.#idleSince = performance.now();
    this.#intervalMs = MIN_IDLE_MS;
  }

  /**
   * Checks the node after each idle period until the subscription ends, and ends it if a check
   * fails.
   */
  async watch(subscription: Ending): Promise<void> {
    const ended = new AbortController();
    void subscription.ended.then(() => {
      ended.abort();
    });
    this.postpone();
    while (!subscription.error && !this.#disabled) {
      if (performance.now() >= this.#nextCheckAt()) {
        this.#intervalMs = Math.min(2 * this.#intervalMs, MAX_IDLE_MS);
        await this.checkNode().catch(subscription.end);
        this.#idleSince = performance.now();
      }
      // A message resets the interval, which can bring the next check forward. So no sleep is
      // longer.
      const wakeAt = Math.min(this.#nextCheckAt(), performance.now() + MIN_IDLE_MS);
      await sleepUntil(wakeAt, ended.signal);
    }
  }

  /**
   * Throws `Unconfirmed` if the node may be frozen or cut off. Does nothing if the check is not
   * permitted.
   */
  async checkNode(): Promise<void> {
    if (this.#disabled) return;
    try {
      await this.#removeMissingBinding();
    } catch (cause) {
      this.#handleFailedCheck(cause);
    }
  }

  #nextCheckAt(): number {
    return this.#idleSince + this.#intervalMs;
  }

  /**
   * Removes a binding that does not exist. That changes nothing, but RabbitMQ's metadata store,
   * Khepri, needs a majority for it. A declaration would not do, because a cut-off node responds
   * from its own state.
   */
  async #removeMissingBinding(): Promise<void> {
    // The broker closes a channel on an error, so the subscription's own channel cannot be used.
    const channel = await inTime(this.connection.model.createChannel());
    channel.on("error", () => {
      this.#disabled = true;
    });
    // No queue can have this name, and the two names need only the permissions that a source has
    // anyway.
    const missingQueue = "amq.default";
    const exchange = this.queue;
    await inTime(channel.unbindQueue(missingQueue, exchange, "kvonce-check"));
    await inTime(channel.close());
  }

  /** Throws, unless the check has failed because it is not permitted. */
  #handleFailedCheck(cause: unknown): void {
    const connectionError: (Error & { code?: unknown }) | undefined = this.connection.error;
    const reason = String(connectionError ?? cause);
    const atBrokerLimit = connectionError?.code === NOT_ALLOWED;
    const atClientLimit = reason.includes("No channels left"); // amqplib has no code for this error.
    this.source.atChannelLimit = atBrokerLimit;
    if (atBrokerLimit || atClientLimit) this.#disabled = true;
    if (!this.#disabled) throw new Unconfirmed(`the node may have lost its cluster's majority (${reason})`, { cause });
    this.log.warn("RabbitMQ rejects the idle check, so this worker cannot detect a cut-off node", reason);
  }
}
