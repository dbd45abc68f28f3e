// Runs a relay's batches in the background, each in one slot.

import { setImmediate } from "node:timers/promises";

import { settleBy } from "../core/timing.js";
import { attempt, type Failure } from "./attempt.js";
import { type Batch, kindOf } from "./batch.js";
import type { Publisher } from "./event.js";
import type { Entry, Row } from "./rows.js";
import type { Scan } from "./scan.js";
import { failingSince, TIME_SLICE_MS, Topic } from "./topic.js";

/** How long a batch keeps its slot while other batches wait. */
const CONTENDED_SLICE_MS = 1000;
/** Above this, new batches have only their first event. */
const MAX_LOADED_BYTES = 64 << 20;

/** What the database does not have yet. */
export class Results {
  readonly confirmed: Row[] = [];
  readonly failed: Failure[] = [];
  readonly ended: Batch[] = [];
  /** The scans of the pages whose batches have all ended, with some progress. */
  readonly progressed: Scan[] = [];
}

export class Sender {
  running = 0;
  leasedUntil = -Infinity;
  /** Like a topic's, but for this term of the lease. */
  failingSince = Infinity;

  /** A batch is busy from `send` until `release`. */
  readonly #busy = new Map<Batch["key"], { lastRow: Row; bytes: number }>();
  readonly #waiting: Batch[] = [];
  readonly #topics = new Map<string, Topic>();
  readonly #closed = new AbortController();
  /** The number of retries that are waiting or running. */
  #retries = 0;
  #loadedBytes = 0;
  #results = new Results();
  #woken = false;
  #endWait: (() => void) | undefined;

  /** No attempt starts after the signal has aborted. */
  constructor(
    private readonly publish: Publisher,
    private readonly slots: number,
    private readonly timeoutMs: number,
    private readonly signal: AbortSignal | undefined,
  ) {}

  /** Returns the scans whose batches could start, which are none while batches wait for slots. */
  usable(scans: Scan[]): Scan[] {
    return this.#waiting.length > 0 ? [] : scans.filter(({ kind }) => kind !== "due" || this.#roomForRetries() > 0);
  }

  /** Returns the batches that are not busy, and for which there is room. */
  choose(candidates: Batch<Entry>[]): Batch<Entry>[] {
    const chosen = new Map<Batch["key"], Batch<Entry>>(); // A row can change between two pages, and be in both.
    const plans = { first: new Map<Topic, number>(), retry: new Map<Topic, number>() };
    let room = this.#roomForRetries();
    for (const batch of candidates) {
      if (this.#busy.has(batch.key) || chosen.has(batch.key)) continue;
      const topic = this.#topicOf(batch.rows[0]);
      const kind = kindOf(batch);
      const planned = plans[kind].get(topic) ?? 0;
      if (!topic.admits(batch, planned, this.running + chosen.size, this.slots)) {
        if (topic.isUndecided()) batch.page.scan.repeatPage();
        continue;
      }
      if (kind === "retry") {
        if (room === 0 || !topic.takeRetry(batch.rows[0])) continue;
        room--;
      }
      batch.rows.splice(this.#loadedBytes > MAX_LOADED_BYTES ? 1 : topic.rowsPerSlice());
      chosen.set(batch.key, batch);
      plans[kind].set(topic, planned + 1);
    }
    return [...chosen.values()];
  }

  /** Starts the batches as slots become free. */
  send(batches: Batch[]): void {
    for (const batch of batches) {
      const bytes = batch.rows.reduce((sum, row) => sum + row.headers.length + row.body.length, 0);
      this.#busy.set(batch.key, { lastRow: batch.rows.at(-1) ?? batch.rows[0], bytes });
      this.#loadedBytes += bytes;
      if (kindOf(batch) === "retry") this.#retries++;
      batch.page.open++;
      this.#waiting.push(batch);
    }
    this.#startWaiting();
  }

  /** Hands over the results since the last call. Their batches stay busy until `release`. */
  moveResultsTo({ confirmed, failed, ended, progressed }: Results): void {
    for (const row of this.#results.confirmed) confirmed.push(row);
    failed.push(...this.#results.failed);
    ended.push(...this.#results.ended);
    progressed.push(...this.#results.progressed);
    this.#results = new Results();
    this.#woken = false;
  }

  /** Lets the keys of recorded batches be chosen again. */
  release({ ended, progressed }: Results): void {
    for (const { key } of ended.splice(0)) {
      this.#loadedBytes -= this.#busy.get(key)?.bytes ?? 0;
      this.#busy.delete(key);
    }
    for (const scan of progressed.splice(0)) scan.skipCooldown = true;
  }

  /** Returns the last row of each busy batch. */
  readonly busyRows = (): Row[] => Array.from(this.#busy.values(), ({ lastRow }) => lastRow);

  /** Limits the memory of applications that have a topic for each entity. */
  forgetUnusedTopics(): void {
    for (const [name, topic] of this.#topics) if (topic.isUnused()) this.#topics.delete(name);
  }

  /** Waits until the relay may have work. */
  async wait(deadline: number, signal?: AbortSignal): Promise<void> {
    if (!this.#woken) await settleBy(new Promise<void>((resolve) => (this.#endWait = resolve)), deadline, signal);
    this.#woken = false;
  }

  close(): void {
    this.#closed.abort();
  }

  #startWaiting(): void {
    while (this.running < this.slots) {
      const batch = this.#waiting.shift();
      if (!batch) return;
      if (this.#admits(batch, batch.rows[0])) void this.#run(batch);
      else this.#end(batch);
    }
  }

  /** Sends the batch's events until one fails or cannot start. It never skips an event. */
  async #run(batch: Batch): Promise<void> {
    const start = performance.now();
    for (const [index, row] of batch.rows.entries()) {
      if (index > 0 && !this.#admits(batch, row)) break;
      const topic = this.#topicOf(row);
      this.running++;
      topic.start(kindOf(batch));
      const failure = await attempt(row, this.publish, this.timeoutMs, this.#closed.signal);
      await setImmediate(); // A publisher that resolves at once must not starve the event loop.
      this.running--;
      const elapsedMs = performance.now() - start;
      topic.finish(kindOf(batch), failure, elapsedMs / (index + 1));
      this.failingSince = failingSince(this.failingSince, failure);
      if (failure) this.#results.failed.push(failure);
      else this.#results.confirmed.push(row);
      batch.page.progressed ||= !failure || failure.parked;
      if (failure || elapsedMs > (this.#waiting.length > 0 ? CONTENDED_SLICE_MS : TIME_SLICE_MS)) break;
    }
    this.#end(batch);
    const othersWaited = this.#waiting.length > 0;
    this.#startWaiting();
    if ((othersWaited && this.#waiting.length === 0) || (this.running === 0 && !this.#isActive())) this.#wake();
  }

  #end(batch: Batch): void {
    if (kindOf(batch) === "retry") this.#retries--;
    this.#results.ended.push(batch);
    if (--batch.page.open > 0 || !batch.page.progressed) return;
    this.#results.progressed.push(batch.page.scan);
    this.#wake();
  }

  #admits(batch: Batch, row: Row): boolean {
    return this.#isActive() && this.#topicOf(row).admits(batch, 0, this.running, this.slots);
  }

  #isActive(): boolean {
    return !this.signal?.aborted && performance.now() < this.leasedUntil;
  }

  /** Keeps half of the slots for first attempts, even if every retry hangs. */
  #roomForRetries(): number {
    return Math.ceil(this.slots / 2) - this.#retries;
  }

  #topicOf({ topic: name }: Entry): Topic {
    const topic = this.#topics.get(name) ?? new Topic();
    this.#topics.set(name, topic);
    return topic;
  }

  #wake(): void {
    this.#woken = true;
    this.#endWait?.();
  }
}
