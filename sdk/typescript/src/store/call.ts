// Failover and retries for one request.

import { atTime, backOffEnd, onAbort } from "../core/timing.js";
import type { Endpoints } from "./endpoints.js";
import { type Failure, type FailureLog, noResponse } from "./failure.js";
import type { Limits } from "./request.js";

export type AttemptResult<T> = { value: T } | Failure;

/** Sends the request to one node. It never throws. */
type Send<T> = (endpoint: string, signal: AbortSignal) => Promise<AttemptResult<T>>;

const MIN_PATIENCE_MS = 250;
const MAX_FIRST_PATIENCE_MS = 3000;
/** A write that is only as slow as the latest one is not sent again. */
const DELAYS_PER_ATTEMPT = 2;

export interface CallLimits extends Limits {
  /** How long the response is expected to take. */
  delayMs: number;
}

/**
 * Sends identical attempts until one gets a final response. A slow attempt stays in flight while
 * the next node is tried: its response may hold the only fencing token for a grant, and cancelling
 * slow attempts would stop an overloaded client from finishing any.
 */
export class Call<T> {
  readonly #endpoints: Endpoints;
  readonly #send: Send<T>;
  readonly #limits: CallLimits;
  readonly #deadline: number;
  readonly #failures: FailureLog;
  readonly #inFlight = new Set<AbortController>();
  /** They end the waits when the call is over. An AbortSignal would cost much more CPU time. */
  readonly #interrupts: (() => void)[] = [];
  #isOver = false;
  #latest: AbortController | undefined;
  #final: AttemptResult<T> | undefined;
  /** Whether no node has responded, and no connection has failed. */
  onlySlow = true;

  constructor(endpoints: Endpoints, send: Send<T>, limits: CallLimits, deadline: number, failures: FailureLog) {
    this.#endpoints = endpoints;
    this.#send = send;
    this.#limits = limits;
    this.#deadline = deadline;
    this.#failures = failures;
  }

  async run(): Promise<T> {
    const { signal, timeoutMs } = this.#limits;
    const stopListening = onAbort(signal, () => {
      this.#end();
    });
    await this.#tryEndpoints();
    if (this.#awaitsGrant()) await this.#waitUntil(this.#deadline);
    this.#end();
    stopListening();
    if (this.#final && "value" in this.#final) return this.#final.value;
    if (this.#final) throw this.#failures.rejected(this.#final);
    if (signal?.aborted) throw this.#failures.cancelled(signal.reason);
    const timedOut = performance.now() >= this.#deadline;
    const summary = timedOut ? `timed out after ${timeoutMs} ms` : "no endpoint is usable";
    throw this.#failures.exhausted(summary + this.#endpoints.proxyNote);
  }

  async #tryEndpoints(): Promise<void> {
    for (let round = 0; this.#isActive(); round++) {
      const endpoints = this.#endpoints.inOrder().filter((endpoint) => this.#failures.isWorthTrying(endpoint));
      if (endpoints.length === 0) return;
      if (round > 0) await this.#waitUntil(backOffEnd(round - 1, this.#deadline));
      for (const endpoint of endpoints) {
        if (this.#isActive()) await this.#try(endpoint);
      }
    }
  }

  /** Returns when the attempt fails or is slow, or when the call is over. */
  async #try(endpoint: string): Promise<void> {
    const patienceEnds = Math.min(performance.now() + this.#patienceMs(), this.#deadline);
    const attempt = new AbortController();
    await Promise.race([this.#attempt(endpoint, attempt), this.#waitUntil(patienceEnds)]);
    if (!this.#inFlight.has(attempt)) return;
    this.#failures.add(endpoint, noResponse(endpoint));
    if (!this.#isOver) this.#endpoints.failed(endpoint);
  }

  async #attempt(endpoint: string, attempt: AbortController): Promise<void> {
    this.#inFlight.add(attempt);
    this.#latest = attempt;
    const result = await this.#send(endpoint, attempt.signal);
    if (this.#isOver) return;
    this.#inFlight.delete(attempt);
    this.onlySlow = false;
    if (!("value" in result)) this.#failures.add(endpoint, result);
    if ("value" in result || result.retry === "nowhere") {
      this.#final = result;
      this.#endpoints.worked(endpoint);
    } else {
      this.#endpoints.failed(endpoint);
    }
    if (this.#final && !this.#awaitsGrant()) this.#end();
  }

  /**
   * A retry finds the message uncertain if the grant in a slow attempt's response has expired. The
   * holder that a slow attempt found may be gone when the retry runs.
   */
  #awaitsGrant(): boolean {
    const code = this.#final && "code" in this.#final ? this.#final.code : undefined;
    if (code === "IN_PROGRESS") return !!this.#latest && this.#inFlight.has(this.#latest);
    return code === "UNCERTAIN" && this.#inFlight.size > 0;
  }

  /** Leaves time for other nodes if one is frozen. It grows to limit the attempts in flight. */
  #patienceMs(): number {
    const { timeoutMs, delayMs, patienceMs = Infinity } = this.#limits;
    const usualMs = Math.min(timeoutMs / 3, patienceMs, MAX_FIRST_PATIENCE_MS);
    const firstMs = Math.max(usualMs, DELAYS_PER_ATTEMPT * delayMs, MIN_PATIENCE_MS);
    return firstMs * Math.max(this.#inFlight.size, 1);
  }

  #isActive(): boolean {
    return !this.#final && !this.#isOver && performance.now() < this.#deadline;
  }

  /** Waits until a time on the performance.now() clock, or until the call is over. */
  async #waitUntil(time: number): Promise<void> {
    if (this.#isOver) return;
    await new Promise<void>((resolve) => {
      const clearTimer = atTime(time, resolve);
      this.#interrupts.push(clearTimer, resolve);
    });
  }

  #end(): void {
    this.#isOver = true;
    for (const interrupt of this.#interrupts.splice(0)) interrupt();
    for (const attempt of this.#inFlight) attempt.abort();
  }
}
