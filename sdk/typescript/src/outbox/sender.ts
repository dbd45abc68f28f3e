// Runs a relay's chains in the background, each in one slot.

import { setImmediate } from "node:timers/promises";

import { settleBy } from "../core/timing.js";
import { attempt, type Failure } from "./attempt.js";
import { type Chain, kindOf } from "./chain.js";
import type { Publisher } from "./event.js";
import type { Entry, Row } from "./rows.js";
import { failingSince, Topic, TURN_MS } from "./topic.js";
import type { Walk } from "./walk.js";

/** How long a chain keeps its slot while other chains wait. */
const SHARED_TURN_MS = 1000;
/** Above this, new chains have only their first event. */
const MAX_LOADED_BYTES = 64 << 20;

/** What the database does not have yet. */
export class Results {
  readonly confirmed: Row[] = [];
  readonly failed: Failure[] = [];
  readonly ended: Chain[] = [];
  /** The walks of the pages whose chains have all ended, with some progress. */
  readonly wanted: Walk[] = [];
}

export class Sender {
  running = 0;
  leasedUntil = -Infinity;
  /** Like a topic's, but for this term of the lease. */
  failingSince = Infinity;

  /** A chain is busy from `send` until `release`. */
  readonly #busy = new Map<Chain["key"], { lastRow: Row; bytes: number }>();
  readonly #waiting: Chain[] = [];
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

  /** Returns the walks whose chains could start, which are none while chains wait for slots. */
  usable(walks: Walk[]): Walk[] {
    return this.#waiting.length > 0 ? [] : walks.filter(({ kind }) => kind !== "due" || this.#roomForRetries() > 0);
  }

  /** Returns the chains that are not busy, and for which there is room. */
  choose(candidates: Chain<Entry>[]): Chain<Entry>[] {
    const chosen = new Map<Chain["key"], Chain<Entry>>(); // A row can change between two pages, and be in both.
    const plans = { first: new Map<Topic, number>(), retry: new Map<Topic, number>() };
    let room = this.#roomForRetries();
    for (const chain of candidates) {
      if (this.#busy.has(chain.key) || chosen.has(chain.key)) continue;
      const topic = this.#topicOf(chain.rows[0]);
      const kind = kindOf(chain);
      const planned = plans[kind].get(topic) ?? 0;
      if (!topic.admits(chain, planned, this.running + chosen.size, this.slots)) {
        if (topic.isUndecided()) chain.page.walk.repeatPage();
        continue;
      }
      if (kind === "retry") {
        if (room === 0 || !topic.takeRetry(chain.rows[0])) continue;
        room--;
      }
      chain.rows.splice(this.#loadedBytes > MAX_LOADED_BYTES ? 1 : topic.rowsPerTurn());
      chosen.set(chain.key, chain);
      plans[kind].set(topic, planned + 1);
    }
    return [...chosen.values()];
  }

  /** Starts the chains as slots become free. */
  send(chains: Chain[]): void {
    for (const chain of chains) {
      const bytes = chain.rows.reduce((sum, row) => sum + row.headers.length + row.body.length, 0);
      this.#busy.set(chain.key, { lastRow: chain.rows.at(-1) ?? chain.rows[0], bytes });
      this.#loadedBytes += bytes;
      if (kindOf(chain) === "retry") this.#retries++;
      chain.page.open++;
      this.#waiting.push(chain);
    }
    this.#startWaiting();
  }

  /** Hands over the results since the last call. Their chains stay busy until `release`. */
  moveResultsTo({ confirmed, failed, ended, wanted }: Results): void {
    for (const row of this.#results.confirmed) confirmed.push(row);
    failed.push(...this.#results.failed);
    ended.push(...this.#results.ended);
    wanted.push(...this.#results.wanted);
    this.#results = new Results();
    this.#woken = false;
  }

  /** Lets the keys of recorded chains be chosen again. */
  release({ ended, wanted }: Results): void {
    for (const { key } of ended.splice(0)) {
      this.#loadedBytes -= this.#busy.get(key)?.bytes ?? 0;
      this.#busy.delete(key);
    }
    for (const walk of wanted.splice(0)) walk.wanted = true;
  }

  /** Returns the last row of each busy chain. */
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
      const chain = this.#waiting.shift();
      if (!chain) return;
      if (this.#admits(chain, chain.rows[0])) void this.#run(chain);
      else this.#end(chain);
    }
  }

  /** Sends the chain's events until one fails or cannot start. It never skips an event. */
  async #run(chain: Chain): Promise<void> {
    const start = performance.now();
    for (const [index, row] of chain.rows.entries()) {
      if (index > 0 && !this.#admits(chain, row)) break;
      const topic = this.#topicOf(row);
      this.running++;
      topic.start(kindOf(chain));
      const failure = await attempt(row, this.publish, this.timeoutMs, this.#closed.signal);
      await setImmediate(); // A publisher that resolves at once must not starve the event loop.
      this.running--;
      const elapsedMs = performance.now() - start;
      topic.finish(kindOf(chain), failure, elapsedMs / (index + 1));
      this.failingSince = failingSince(this.failingSince, failure);
      if (failure) this.#results.failed.push(failure);
      else this.#results.confirmed.push(row);
      chain.page.progressed ||= !failure || failure.parked;
      if (failure || elapsedMs > (this.#waiting.length > 0 ? SHARED_TURN_MS : TURN_MS)) break;
    }
    this.#end(chain);
    const othersWaited = this.#waiting.length > 0;
    this.#startWaiting();
    if ((othersWaited && this.#waiting.length === 0) || (this.running === 0 && !this.#isActive())) this.#wake();
  }

  #end(chain: Chain): void {
    if (kindOf(chain) === "retry") this.#retries--;
    this.#results.ended.push(chain);
    if (--chain.page.open > 0 || !chain.page.progressed) return;
    this.#results.wanted.push(chain.page.walk);
    this.#wake();
  }

  #admits(chain: Chain, row: Row): boolean {
    return this.#isActive() && this.#topicOf(row).admits(chain, 0, this.running, this.slots);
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
