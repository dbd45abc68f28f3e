// Failover for a watch.

import type { KvonceError } from "../core/errors.js";
import { backOff } from "../core/timing.js";
import type { Access } from "./access.js";
import { Endpoints } from "./endpoints.js";
import { type Failure, FailureLog } from "./failure.js";
import type { Limits } from "./request.js";

/** How long to wait for an unavailable node that may have the history which the others have lost. */
const HISTORY_GRACE_MS = 3000;
const MAX_FIRST_PATIENCE_MS = 3000;
/** An outage causes a warning after this long. */
const QUIET_OUTAGE_MS = 30_000;

/** Chooses the node for each connection, from what has failed since the watch last made progress. */
export class WatchNodes {
  deadline: number;
  readonly #endpoints: Endpoints;
  readonly #limits: Limits;
  readonly #gone = new Map<string, Failure>();
  #failures = new FailureLog("read", undefined);
  #attempts = 0;
  #graceEnds = Infinity;
  /** Set by the first failure. */
  #warnAt: number | undefined;

  constructor({ origins, proxyNote }: Access, limits: Limits) {
    this.#endpoints = new Endpoints(origins, proxyNote);
    this.#limits = limits;
    this.deadline = performance.now() + limits.timeoutMs;
  }

  /** Backs off if necessary, and returns the next node and how long to wait for its response. */
  async choose(): Promise<{ endpoint: string; patienceMs: number }> {
    const { signal, timeoutMs } = this.#limits;
    const rounds = Math.floor(this.#attempts++ / this.#endpoints.inOrder().length);
    if (rounds > 0) await backOff(rounds - 1, this.deadline, signal);
    this.checkSignal();
    const remainingMs = this.deadline - performance.now();
    if (remainingMs <= 0) throw this.#exhausted(`timed out after ${timeoutMs} ms`);
    const [endpoint] = this.#usable();
    if (endpoint === undefined) throw this.#exhausted("no endpoint can serve the watch");
    const patienceMs = Math.min(timeoutMs / 3, MAX_FIRST_PATIENCE_MS) * (rounds + 1);
    return { endpoint, patienceMs: Math.min(patienceMs, remainingMs) };
  }

  checkSignal(): void {
    if (this.#limits.signal?.aborted) throw this.#failures.cancelled(this.#limits.signal.reason);
  }

  worked(): void {
    this.forgetHistory();
    this.#failures = new FailureLog("read", undefined);
    this.#attempts = 0;
    this.#warnAt = undefined;
  }

  /** Moves on to the next node. Throws if no node would respond differently. */
  failed(endpoint: string, failure: Failure): void {
    if (failure.code === "HISTORY_GONE") {
      this.#gone.set(endpoint, failure);
      const graceMs = Math.min(HISTORY_GRACE_MS, this.#limits.timeoutMs / 3);
      this.#graceEnds = Math.min(this.#graceEnds, performance.now() + graceMs);
    } else if (failure.retry === "nowhere" && failure.status !== 504) {
      throw this.#failures.rejected(failure);
    }
    this.#failures.add(endpoint, failure);
    this.#endpoints.worked(endpoint); // it was not first if an unusable one was skipped
    this.#endpoints.failed(endpoint);
    this.#warnAt ??= performance.now() + QUIET_OUTAGE_MS;
    if (performance.now() < this.#warnAt) return;
    this.#warnAt = Infinity;
    const reason = failure.message + this.#endpoints.proxyNote;
    process.emitWarning(`a watch is still reconnecting: ${reason}`, "KvonceWarning");
  }

  /** Returns the error once no node is likely to have the changes that the watch needs. */
  lostHistory(): KvonceError | undefined {
    const [failure] = this.#gone.values();
    const everywhere = this.#usable().every((endpoint) => this.#gone.has(endpoint));
    const waited = performance.now() >= this.#graceEnds && this.#attempts > this.#endpoints.inOrder().length;
    return failure && (everywhere || waited) ? this.#failures.rejected(failure) : undefined;
  }

  forgetHistory(): void {
    this.#gone.clear();
    this.#graceEnds = Infinity;
  }

  #exhausted(summary: string): KvonceError {
    return this.#failures.exhausted(summary + this.#endpoints.proxyNote);
  }

  #usable(): string[] {
    return this.#endpoints.inOrder().filter((endpoint) => this.#failures.isWorthTrying(endpoint));
  }
}
