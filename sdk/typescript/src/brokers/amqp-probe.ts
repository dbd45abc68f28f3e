// Ends an idle subscription whose RabbitMQ node is frozen, or cut off from its cluster.

import { sleepUntil } from "../core/timing.js";
import { type Connection, type Ending, inTime } from "./amqp.js";

const IDLE_MS = 10_000;
const REQUEUE_MS = 1000;

/**
 * Briefly adds a consumer, which needs the queue's quorum. A declaration would not do, because a
 * cut-off leader responds to it from its own state. With its low priority, the consumer gets a
 * message only if a burst fills the prefetch meanwhile.
 */
export class IdleProbe {
  /** Acknowledgments wait for this, or a later message would overtake one that the probe holds. */
  finished = Promise.resolve();
  #due = performance.now() + IDLE_MS;

  constructor(
    private readonly connection: Connection,
    private readonly queue: string,
  ) {}

  postpone(): void {
    this.#due = performance.now() + IDLE_MS;
  }

  /** Without spare prefetch, a probe would take a waiting message, and use up its delivery limit. */
  async watch(subscription: Ending, hasSparePrefetch: () => boolean): Promise<void> {
    const ended = new AbortController();
    void subscription.ended.then(() => {
      ended.abort();
    });
    while (!subscription.error) {
      if (performance.now() >= this.#due) {
        if (hasSparePrefetch()) await (this.finished = this.#probe().catch(subscription.end));
        this.postpone();
      }
      await sleepUntil(this.#due, ended.signal);
    }
  }

  async #probe(): Promise<void> {
    const due = this.#due;
    const channel = await inTime(this.connection.model.createChannel());
    channel.on("error", () => undefined); // The request fails too.
    await inTime(channel.prefetch(1));
    await inTime(channel.consume(this.queue, () => undefined, { priority: -1 }));
    await inTime(channel.close()); // Unlike a cancellation, this returns a message to the front.
    // The broker confirms the close before it requeues.
    if (this.#due !== due) await sleepUntil(performance.now() + REQUEUE_MS, undefined);
  }
}
