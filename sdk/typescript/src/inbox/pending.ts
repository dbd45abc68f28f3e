// Keeps trying to record how attempts ended, after `once` has stopped waiting for the cluster.

import { Buffer } from "node:buffer";

import { messageOf, OutcomeUnknownError, UnavailableError } from "../core/errors.js";
import { onAbort, sleepUntil } from "../core/timing.js";

const PAUSE_MS = 500;
const MAX_PENDING = 1000;
/** A denied completion counts too, because a new token or role lets it succeed. */
const OUTAGE_STATUSES = [undefined, 401, 403, 408, 429, 500, 502, 503, 504];

type Report<T> = (signal: AbortSignal | undefined) => Promise<T>;

/**
 * The cluster accepts the end of a grant even after its lease has expired, until another worker
 * takes over. Only a request in flight keeps the process alive.
 */
export class PendingReports {
  readonly #pending = new Set<Promise<void>>();
  readonly #closed = new AbortController();

  /** Runs a report. If an outage defeats it, it is also repeated in the background. */
  async persist<T>(label: Uint8Array, report: Report<T>): Promise<T> {
    try {
      return await report(undefined);
    } catch (error) {
      if (isOutage(error) && this.#pending.size < MAX_PENDING) {
        const retries = this.#keepTrying(label, report).finally(() => this.#pending.delete(retries));
        this.#pending.add(retries);
      }
      throw error;
    }
  }

  settled(): Promise<unknown> {
    return Promise.all(this.#pending);
  }

  /** Waits for the pending reports, and cancels those that remain after the timeout. */
  async close(timeoutMs: number): Promise<void> {
    await Promise.race([this.settled(), sleepUntil(performance.now() + timeoutMs, this.#closed.signal)]);
    this.#closed.abort();
  }

  async #keepTrying(label: Uint8Array, report: Report<unknown>): Promise<void> {
    const { signal } = this.#closed;
    // The process may exit before the loop notices the close.
    const stopListening = onAbort(signal, () => {
      warnUnrecorded(label, "the client was closed");
    });
    const retryAfter = (error: unknown): boolean => {
      if (!isOutage(error) && !signal.aborted) warnUnrecorded(label, messageOf(error));
      return isOutage(error);
    };
    for (let again = true; again && !signal.aborted; ) {
      await new Promise((resolve) => setTimeout(resolve, PAUSE_MS).unref());
      again = await report(signal).then(() => false, retryAfter);
    }
    stopListening();
  }
}

function warnUnrecorded(label: Uint8Array, why: string): void {
  const name = JSON.stringify(Buffer.from(label).toString());
  process.emitWarning(`stopped trying to record the outcome of message ${name}: ${why}`, "KvonceWarning");
}

function isOutage(error: unknown): boolean {
  const unanswered = error instanceof UnavailableError || error instanceof OutcomeUnknownError;
  return unanswered && OUTAGE_STATUSES.includes(error.status) && error.code !== "UNKNOWN_STATUS";
}
