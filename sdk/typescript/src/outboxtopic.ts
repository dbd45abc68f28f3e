// The rules that keep a failing topic from delaying the others.

import type { Failure } from "./outboxattempt.js";

const HEALTHY_MS = 1000;
const PROBE_AFTER_MS = 10_000;
const PROBE_INTERVAL_MS = 5000;
/** This is long, because failing relays take turns at the lease. */
const FORGET_FAILING_MS = 3_600_000;

export type AttemptKind = "first" | "retry";

/** What a relay has recently seen of one topic. */
export class Topic {
  readonly running = { first: 0, retry: 0 };
  retriedAt = -Infinity;
  #confirmedAt = -Infinity;
  #failingSince = Infinity;

  /**
   * Keeps half of the slots from topics that may never confirm. Retries and first attempts can each
   * try one event regardless, so that neither waits for the other. The planned events are this topic's
   * of that kind that are about to start, and the used slots include all planned events.
   */
  admits(kind: AttemptKind, planned: number, usedSlots: number, slots: number): boolean {
    return this.running[kind] + planned === 0 || 2 * usedSlots < slots || this.#isHealthy();
  }

  /**
   * Paces the retries during an outage, because each failure rewrites its row. A first retry is exempt,
   * or it would wait behind all of the topic's events that always fail.
   */
  allowsRetry(failures: number): boolean {
    const now = performance.now();
    return failures <= 1 || now - this.#failingSince < PROBE_AFTER_MS || now - this.retriedAt >= PROBE_INTERVAL_MS;
  }

  finish(kind: AttemptKind, failure: Failure | undefined): void {
    this.running[kind]--;
    if (!failure) this.#confirmedAt = performance.now();
    this.#failingSince = failingSince(this.#failingSince, failure);
  }

  isUnused(): boolean {
    const idleMs = performance.now() - Math.max(this.#failingSince, this.retriedAt);
    const isFailing = this.#failingSince !== Infinity && idleMs < FORGET_FAILING_MS;
    return this.running.first + this.running.retry === 0 && !this.#isHealthy() && !isFailing;
  }

  #isHealthy(): boolean {
    return performance.now() - this.#confirmedAt < HEALTHY_MS;
  }
}

/** Updates the start of a series of failures with an attempt's result. Infinity stands for no series. */
export function failingSince(start: number, failure: Failure | undefined): number {
  return failure && !failure.parked ? Math.min(start, performance.now()) : Infinity;
}
