// The rules that keep a failing topic from delaying the others.

import type { Failure } from "./attempt.js";
import { type AttemptKind, type Batch, kindOf } from "./batch.js";
import type { Entry } from "./rows.js";

const HEALTHY_MS = 1000;
/** Limits how long a batch ignores an operator's changes to its rows. */
export const TIME_SLICE_MS = 5000;
/** The length of batches while the topic's latency is unknown. */
const FIRST_BATCH_ROWS = 10;
const UNDECIDED_MS = 500;
const TRUSTED_MS = 60_000;
const PROBE_AFTER_MS = 10_000;
const PROBE_INTERVAL_MS = 1000;
/** Applies while a retry is running, so that hanging probes hold few slots. */
const SLOW_PROBE_INTERVAL_MS = 5000;
/**
 * How long the relay retains a failing topic's state. It is long, because relays that all fail hand
 * the lease to each other.
 */
const FORGET_FAILING_MS = 3_600_000;

/** What a relay has recently seen of one topic. */
export class Topic {
  readonly #running = { first: 0, retry: 0 };
  #probedAt = -Infinity;
  /** The most promising retry since the last probe. */
  #priorityRetry: { id: bigint; failures: number } | undefined;
  #isPriorityProbeNext = false;
  #busySince = -Infinity;
  #latencyMs: number | undefined;
  #confirmedAt = -Infinity;
  #failingSince = Infinity;
  /** Whether the last attempt failed, even if its event was parked. */
  #lastFailed = false;

  /**
   * Keeps half of the slots from topics that may never confirm, and a tenth from those that may hang
   * for only some events. Retries and first attempts can each try one event regardless, so that neither
   * waits for the other. The planned events are this topic's of that kind that are about to start, and
   * the used slots include all planned events.
   */
  admits(batch: Batch<Entry>, planned: number, usedSlots: number, slots: number): boolean {
    const isFirst = this.#running[kindOf(batch)] + planned === 0;
    if (isFirst || batch.page.hidesOthers || this.#isHealthy()) return true;
    return usedSlots < slots * (this.#isTrusted() ? 0.9 : 0.5);
  }

  /**
   * Returns whether a retry may start. It paces them during an outage, because each failure
   * rewrites its row. Events that always fail look like an outage too, and must not delay the
   * others for long. A first retry is therefore exempt, and every second probe goes to the priority
   * retry.
   */
  takeRetry(row: Entry): boolean {
    const [now, id, failures] = [performance.now(), BigInt(row.id), Number(row.failures)];
    if (failures <= 1 || !this.#hasOutage()) return true;
    let best = this.#priorityRetry;
    if (!best || failures < best.failures || (failures === best.failures && id > best.id)) best = { id, failures };
    this.#priorityRetry = best;
    let waitMs = this.#running.retry > 0 ? SLOW_PROBE_INTERVAL_MS : PROBE_INTERVAL_MS;
    // The priority retry may no longer exist.
    if (this.#isPriorityProbeNext && id !== best.id) waitMs = 2 * SLOW_PROBE_INTERVAL_MS;
    if (now - this.#probedAt < waitMs) return false;
    this.#probedAt = now;
    this.#priorityRetry = undefined;
    this.#isPriorityProbeNext = !this.#isPriorityProbeNext;
    return true;
  }

  /** This is true while a topic that is not failing has had no time to confirm an event. */
  isUndecided(): boolean {
    return !this.#lastFailed && (this.#isIdle() || performance.now() - this.#busySince < UNDECIDED_MS);
  }

  /** Keeps a batch from loading bodies that it has no time to send. */
  rowsPerSlice(): number {
    if (this.#latencyMs === undefined) return FIRST_BATCH_ROWS;
    return Math.floor(TIME_SLICE_MS / Math.max(this.#latencyMs, 1)) + 1;
  }

  start(kind: AttemptKind): void {
    if (this.#isIdle()) this.#busySince = performance.now();
    this.#running[kind]++;
  }

  finish(kind: AttemptKind, failure: Failure | undefined, latencyMs: number): void {
    this.#running[kind]--;
    if (!failure) {
      this.#confirmedAt = performance.now();
      this.#latencyMs = latencyMs;
    }
    this.#lastFailed = failure !== undefined;
    this.#failingSince = failingSince(this.#failingSince, failure);
  }

  isUnused(): boolean {
    const idleMs = performance.now() - Math.max(this.#failingSince, this.#probedAt);
    const isFailing = this.#failingSince !== Infinity && idleMs < FORGET_FAILING_MS;
    return this.#isIdle() && !this.#isTrusted() && !isFailing;
  }

  #isIdle(): boolean {
    return this.#running.first + this.#running.retry === 0;
  }

  #isHealthy(): boolean {
    return performance.now() - this.#confirmedAt < HEALTHY_MS;
  }

  #isTrusted(): boolean {
    return performance.now() - this.#confirmedAt < TRUSTED_MS && !this.#hasOutage();
  }

  #hasOutage(): boolean {
    return performance.now() - this.#failingSince >= PROBE_AFTER_MS;
  }
}

/** Updates the start of a series of failures with an attempt's result. Infinity stands for no series. */
export function failingSince(start: number, failure: Failure | undefined): number {
  return failure && !failure.parked ? Math.min(start, performance.now()) : Infinity;
}
