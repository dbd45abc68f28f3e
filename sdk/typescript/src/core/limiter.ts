import { onDeadlineOrAbort } from "./timing.js";

/** A semaphore that admits waiters in order of arrival. */
export class Limiter {
  #free: number;
  readonly #waiters = new Set<() => void>();

  constructor(slots: number) {
    this.#free = slots;
  }

  /** Returns false, without a slot, if the deadline passes or the signal aborts first. */
  async acquire(deadline: number, signal: AbortSignal | undefined): Promise<boolean> {
    if (this.#free > 0) {
      this.#free--;
      return true;
    }
    let cancel: (() => void) | undefined;
    const acquired = await new Promise<boolean>((resolve) => {
      const admit = (): void => {
        resolve(true);
      };
      this.#waiters.add(admit);
      if (deadline === Infinity && !signal) return; // A timer would keep the process alive after a stop.
      cancel = onDeadlineOrAbort(deadline, signal, () => {
        this.#waiters.delete(admit);
        resolve(false);
      });
    });
    cancel?.();
    return acquired;
  }

  release(): void {
    const [admit] = this.#waiters;
    if (admit) {
      this.#waiters.delete(admit);
      admit();
    } else {
      this.#free++;
    }
  }
}
