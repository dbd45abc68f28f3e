import { KvonceError, LeaseLostError } from "../core/errors.js";
import { atTime, onAbort, sleepUntil } from "../core/timing.js";
import type { Limits } from "../store/request.js";
import type { Completed, Grant } from "./message.js";

type Extend = (limits: Limits) => Promise<Grant | Completed>;

/** Renews a grant in the background until stop is called, and signals when the work must end. */
export class Lease {
  readonly #work = new AbortController();
  readonly #renewal = new AbortController();
  readonly #stopListening: () => void;
  #clearTimer: () => void = () => undefined;
  #expiresAt = 0;
  #loss: LeaseLostError | undefined;

  /**
   * The caller's signal aborts the work but not the renewal, because the work may take time to
   * stop.
   */
  constructor(grant: Grant, extend: Extend, callerSignal: AbortSignal | undefined) {
    this.#prolong(grant.expiresAt);
    this.#stopListening = onAbort(callerSignal, () => {
      this.#work.abort(callerSignal?.reason);
    });
    void this.#renew(grant, extend);
  }

  get signal(): AbortSignal {
    return this.#work.signal;
  }

  /** Reads the clock, because the timer is late after a process pause or a blocked event loop. */
  check(): void {
    this.#expireIfDue();
    this.signal.throwIfAborted();
  }

  /** Whether the error is about this lease. The signal's reason may come from the caller instead. */
  raised(error: KvonceError): boolean {
    return error === this.#loss;
  }

  stop(): void {
    this.#clearTimer();
    this.#stopListening();
    this.#renewal.abort();
  }

  /** Lets the lease expire. */
  stopRenewing(): void {
    this.#renewal.abort();
  }

  async #renew(grant: Grant, extend: Extend): Promise<void> {
    const { signal } = this.#renewal;
    for (let renewAt = renewalTime(grant); ; ) {
      await sleepUntil(renewAt, signal);
      if (!this.#isHeld()) return;
      try {
        const renewed = await extend({ timeoutMs: Math.ceil(this.#remainingMs()), signal });
        if (renewed.status !== "granted") {
          this.#lose("FENCED", "the message was already completed");
          return;
        }
        if (this.#isHeld()) this.#prolong(renewed.expiresAt);
        renewAt = renewalTime(renewed);
      } catch (error) {
        if (error instanceof KvonceError && error.status === 409) {
          // After NOT_EXTENDED the lease is still valid until it expires.
          if (error.code !== "NOT_EXTENDED") this.#lose(error.code, error.message);
          return;
        }
        renewAt = performance.now() + this.#remainingMs() / 3;
      }
    }
  }

  #remainingMs(): number {
    return this.#expiresAt - performance.now();
  }

  #isHeld(): boolean {
    this.#expireIfDue();
    return !this.#renewal.signal.aborted;
  }

  #prolong(expiresAt: number): void {
    this.#expiresAt = Math.max(this.#expiresAt, expiresAt);
    this.#clearTimer();
    this.#clearTimer = atTime(this.#expiresAt, () => {
      this.#expireIfDue();
    });
  }

  #expireIfDue(): void {
    if (this.#remainingMs() <= 0) this.#lose("LEASE_OVER", "it expired before it could be renewed");
  }

  #lose(code: string, why: string): void {
    this.stop();
    this.#loss ??= new LeaseLostError(`lost the lease on the message: ${why}`, { code, outcome: "unknown" });
    this.#work.abort(this.#loss);
  }
}

/** Renewing after a third of the lease leaves time for a failover. */
export function renewalTime({ expiresAt, leaseMs }: Grant): number {
  return expiresAt - (leaseMs * 2) / 3;
}
