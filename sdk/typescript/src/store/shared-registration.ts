import type { Identity, Registered } from "./identity.js";
import { elapsedMs, type Instant, now } from "./lifetime.js";
import { SequenceNumbers } from "./sequence-numbers.js";

/** The cluster keeps every response after an unresolved write, so their number must be bounded. */
const WRITES_AFTER_UNRESOLVED = 64;
/** More than this is acknowledged at once, because the process may never write again. */
const LARGE_RESPONSE_BYTES = 4096;
/** What the cluster counts for each response, besides its bytes. */
const RESPONSE_OVERHEAD = 128;

/**
 * The registration under which a process makes its default writes. It is never renewed or closed,
 * so it needs no timer. Once it is unusable, it is replaced and left to expire.
 */
export class SharedRegistration {
  readonly identity: Identity;
  readonly numbers: SequenceNumbers;
  readonly #maxIdleMs: number;
  /** The size of each response that no request has acknowledged. */
  readonly #storedBytes = new Map<number, number>();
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

  /** Numbers a write, whose request acknowledges the responses before the first outstanding one. */
  assign(): number {
    const { firstOutstanding } = this.numbers;
    for (const sequence of this.#storedBytes.keys()) {
      if (sequence < firstOutstanding) this.#storedBytes.delete(sequence);
    }
    return this.numbers.assign();
  }

  noteResponse(sequence: number, bytes: number): void {
    this.#storedBytes.set(sequence, bytes + RESPONSE_OVERHEAD);
    // An unresolved write would keep further ones too.
    if (bytes > LARGE_RESPONSE_BYTES && this.#lastUsableNumber < Infinity) this.retire();
  }

  /** Of concurrent writes, only the last one acknowledges their responses. */
  needsAcknowledgment(): boolean {
    if (this.numbers.hasOutstanding) return false;
    const totalBytes = [...this.#storedBytes.values()].reduce((sum, bytes) => sum + bytes, 0);
    return totalBytes > LARGE_RESPONSE_BYTES + RESPONSE_OVERHEAD;
  }
}
