// Lets a retry wait for a running attempt, because most HTTP clients do not retry a 409.

import { sleepUntil } from "../core/timing.js";

// Each poll is a write in the cluster, so the delay doubles.
const FIRST_DELAY_MS = 100;
const MAX_DELAY_MS = 1000;

/** Starts with the first pause, because a stalled cluster also delays the running attempt. */
export class Wait {
  #delayMs = FIRST_DELAY_MS;
  #deadline: number | undefined;

  constructor(
    private readonly limitMs: number,
    private readonly hasCaller: () => boolean,
  ) {}

  /** Sleeps until the next poll. Returns false if the wait is over or the caller has left. */
  async pause(): Promise<boolean> {
    const now = performance.now();
    this.#deadline ??= now + this.limitMs;
    if (now >= this.#deadline || !this.hasCaller()) return false;
    await sleepUntil(Math.min(now + this.#delayMs, this.#deadline), undefined);
    this.#delayMs = Math.min(2 * this.#delayMs, MAX_DELAY_MS);
    return this.hasCaller();
  }
}
