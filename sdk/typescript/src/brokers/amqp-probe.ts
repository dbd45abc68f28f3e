// Ends an idle subscription whose RabbitMQ node is frozen, or cut off from its cluster.

import { sleepUntil } from "../core/timing.js";
import { type Connection, type Ending, inTime } from "./amqp.js";

const IDLE_MS = 10_000;
/** The broker confirms a channel's close before it requeues. */
const REQUEUE_MS = 1000;
const LOWEST_PRIORITY = -(2 ** 48);

/**
 * Briefly adds a consumer, which needs the queue's quorum. A declaration would not do, because a
 * cut-off leader responds to it from its own state. With its low priority, the consumer gets a
 * message only if a burst fills the prefetch meanwhile, or the queue has no subscription.
 *
 * When a queue regains its quorum, it adds every consumer that was requested meanwhile, and then
 * removes the abandoned ones, oldest first. With equal priorities, a message would pass through all
 * of them, and exceed its delivery limit. A priority that rises with time sends it to the newest.
 */
export class IdleProbe {
  /** Acknowledgments wait for this, or a later message would overtake one that the probe holds. */
  finished = Promise.resolve();
  /** Workers that left in the order of their last deliveries would each pass a message to the next. */
  readonly #idleMs = IDLE_MS * (0.5 + Math.random());
  #due = performance.now() + this.#idleMs;

  constructor(
    private readonly connection: Connection,
    private readonly queue: string,
    private readonly prefetch: number,
  ) {}

  postpone(): void {
    this.#due = performance.now() + this.#idleMs;
  }

  /** Precedes a subscription if the queue may have no quorum, because only a probe is safe to abandon repeatedly. */
  async checkQuorum(): Promise<void> {
    await this.#probe();
    await sleepUntil(performance.now() + REQUEUE_MS, undefined);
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
    // Taking only some of a lost subscription's messages would requeue them behind the others.
    await inTime(channel.prefetch(this.prefetch));
    await inTime(channel.consume(this.queue, () => undefined, { priority: LOWEST_PRIORITY + Date.now() }));
    await inTime(channel.close()); // Unlike a cancellation, this returns a message to the front.
    if (this.#due !== due) await sleepUntil(performance.now() + REQUEUE_MS, undefined);
  }
}
