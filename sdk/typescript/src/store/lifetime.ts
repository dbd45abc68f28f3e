// How long a session can be sure of its registration, its ephemeral keys and its locks.

import type { KvonceError } from "../core/errors.js";
import { onAbort } from "../core/timing.js";

/** A single timer would be late after the machine has slept. */
const CHECKS_PER_TERM = 20;

/** Signals the loss of ephemeral keys or of a lock, before the cluster can expire them. */
export interface Lifetime {
  /** Aborts after the loss, and after the release of a lock. */
  readonly signal: AbortSignal;
  /** Throws an error with the code `EPHEMERAL_LOST` or `LOCK_LOST` if `signal` is aborted. */
  check(): void;
}

/**
 * A point in time on two clocks. It includes the wall clock, because the monotonic clock stops
 * while the machine sleeps.
 */
export interface Instant {
  monotonic: number;
  wall: number;
}

export function now(): Instant {
  return { monotonic: performance.now(), wall: Date.now() };
}

/** Returns the time since an instant, on the clock that has advanced further. */
export function elapsedMs(since: Instant): number {
  return Math.max(performance.now() - since.monotonic, Date.now() - since.wall);
}

/** Converts a time on the performance.now() clock, using an earlier instant. */
export function instantAt(monotonic: number, earlier: Instant): Instant {
  return { monotonic, wall: earlier.wall + monotonic - earlier.monotonic };
}

export type Lost = (reason: string) => KvonceError;

/**
 * Lasts for a duration from the last successful request, and no longer than its parent. It reads
 * the clocks whenever it is checked, so it is correct right after a process pause. Once it has
 * ended, no renewal revives it.
 */
export class Term implements Lifetime {
  readonly durationMs: number;
  readonly #lapse: string;
  readonly #lost: Lost;
  readonly #parent: Term | undefined;
  readonly #ended = new AbortController();
  #sent: Instant;
  #reason = "";
  #timer: NodeJS.Timeout | undefined;

  constructor(sent: Instant, durationMs: number, lapse: string, lost: Lost, parent?: Term) {
    this.durationMs = durationMs;
    this.#sent = sent;
    this.#lapse = lapse;
    this.#lost = lost;
    this.#parent = parent;
  }

  get signal(): AbortSignal {
    this.remainingMs();
    return this.#ended.signal;
  }

  get lapsed(): boolean {
    return this.#reason === this.#lapse;
  }

  check(): void {
    this.signal.throwIfAborted();
  }

  remainingMs(): number {
    const own = this.durationMs - elapsedMs(this.#sent);
    const inherited = this.#parent?.remainingMs() ?? Infinity;
    if (this.#parent && inherited === 0) this.end(this.#parent.#reason);
    else if (own <= 0) this.end(this.#lapse);
    return this.#ended.signal.aborted ? 0 : Math.min(own, inherited);
  }

  extend(sent: Instant): void {
    if (this.remainingMs() > 0) this.#sent = sent;
  }

  end(reason: string): void {
    if (this.#ended.signal.aborted) return;
    this.#reason = reason;
    clearTimeout(this.#timer);
    this.#ended.abort(this.#lost(reason));
  }

  /** Makes the signal abort on time without being checked. The process stays alive until then. */
  watch(): void {
    if (this.#timer || this.remainingMs() === 0) return;
    const tick = (): void => {
      if (this.remainingMs() > 0) this.#timer = setTimeout(tick, this.#untilCheckMs());
    };
    const stopListening = onAbort(this.#parent?.signal, () => this.remainingMs());
    onAbort(this.#ended.signal, stopListening);
    tick();
  }

  /**
   * Waits until `signal` aborts or the term ends, at most, and reports whether the term lasts. It
   * does not keep the process alive.
   */
  async pause(ms: number, signal?: AbortSignal): Promise<boolean> {
    const deadline = performance.now() + ms;
    while (!signal?.aborted && this.remainingMs() > 0 && performance.now() < deadline) {
      const cleanUp: (() => void)[] = [];
      await new Promise<void>((resolve) => {
        const timer = setTimeout(resolve, Math.min(this.#untilCheckMs(), Math.ceil(deadline - performance.now())));
        timer.unref();
        cleanUp.push(onAbort(signal, resolve), onAbort(this.#ended.signal, resolve), () => {
          clearTimeout(timer);
        });
      });
      for (const step of cleanUp) step();
    }
    return this.remainingMs() > 0;
  }

  #untilCheckMs(): number {
    return Math.ceil(Math.min(this.remainingMs(), this.durationMs / CHECKS_PER_TERM));
  }
}
