const MEMORY_MS = 60_000;

/** The latest observation of a value. It is forgotten after a minute. */
export class Recent {
  #value = 0;
  #expiresAt = -Infinity;

  note(value: number): void {
    this.#value = value;
    this.#expiresAt = performance.now() + MEMORY_MS;
  }

  get(fallback: number): number {
    return performance.now() < this.#expiresAt ? this.#value : fallback;
  }
}
