import type { Identity, Registered } from "./identity.js";
import { elapsedMs, type Instant, now } from "./lifetime.js";
import { SequenceNumbers } from "./sequence-numbers.js";

/** The cluster keeps every response after an unresolved write, so their number must be bounded. */
const WRITES_AFTER_UNRESOLVED = 64;

/**
 * The registration under which a process makes its default writes. It is never renewed or closed,
 * so it needs no timer. Once it is unusable, it is replaced and left to expire.
 */
export class SharedRegistration {
  readonly identity: Identity;
  readonly numbers: SequenceNumbers;
  readonly #maxIdleMs: number;
  /** The writes whose large responses the cluster still stores. */
  readonly #large = new Set<number>();
  #activeAt = now();
  #lastUsableNumber = Infinity;

  constructor({ identity, ttlMs, window }: Registered) {
    this.identity = identity;
    this.numbers = new SequenceNumbers(window);
    this.#maxIdleMs = ttlMs / 2;
  }

  /** Whether another write may take a number. */
  isUsable(): boolean {
    const hasNumber = this.numbers.next <= this.#lastUsableNumber && this.numbers.hasSpace();
    return hasNumber && elapsedMs(this.#activeAt) < this.#maxIdleMs;
  }

  retire(): void {
    this.#lastUsableNumber = 0;
  }

  /** Notes a write that the log resolved. It restarted the TTL at some time after it was sent. */
  noteActivity(sent: Instant): void {
    if (sent.monotonic > this.#activeAt.monotonic) this.#activeAt = sent;
  }

  /** Notes a write that stays outstanding forever, so that its ticket can get its result. */
  noteUnresolved(): void {
    const lastAssigned = this.numbers.next - 1;
    this.#lastUsableNumber = Math.min(this.#lastUsableNumber, lastAssigned + WRITES_AFTER_UNRESOLVED);
  }

  noteLargeResponse(sequence: number): void {
    this.#large.add(sequence);
    // An unresolved write would keep further ones too.
    if (this.#lastUsableNumber < Infinity) this.retire();
  }

  /** Settles a number, and reports whether a large response can now be acknowledged. */
  settle(sequence: number): boolean {
    this.numbers.settle(sequence);
    const countBefore = this.#large.size;
    for (const large of this.#large) {
      if (large < this.numbers.firstOutstanding) this.#large.delete(large);
    }
    return this.#large.size < countBefore;
  }
}
