// Decides when a publisher replaces its connection to RabbitMQ.

const MAX_SILENCE_MS = 10_000;
const MIN_PAUSE_MS = 30_000;
const MAX_PAUSE_MS = 600_000;

/**
 * A node that is cut off from its cluster still sends heartbeats, but confirms nothing. A queue that
 * is unavailable on every node looks the same, so the pause between replacements doubles until that
 * queue confirms a message.
 */
export class Watchdog {
  #confirmedAt = -Infinity;
  #silence: { connection: object; since: number } | undefined;
  #replacedAt = -Infinity;
  /** How many replacements each routing key has caused. */
  readonly #suspects = new Map<string, number>();

  confirmed(key: string): void {
    this.#confirmedAt = performance.now();
    this.#silence = undefined;
    if (this.#suspects.has(key)) this.#suspects.clear();
  }

  /** Records a timeout or a rejection, and reports whether to replace the connection. */
  failed(connection: object, key: string, started: number): boolean {
    if (this.#silence?.connection !== connection) {
      this.#silence = { connection, since: Math.max(started, this.#confirmedAt) };
    }
    const now = performance.now();
    const caused = this.#suspects.get(key) ?? 0;
    // A full queue must not delay other keys' failover, but many keys may lead to that queue.
    const replacements = Math.max(caused, this.#suspects.size);
    const pauseMs = replacements === 0 ? 0 : Math.min(MIN_PAUSE_MS * 2 ** (replacements - 1), MAX_PAUSE_MS);
    if (now - this.#silence.since < MAX_SILENCE_MS || now - this.#replacedAt < pauseMs) return false;
    this.#suspects.set(key, caused + 1);
    this.#replacedAt = now;
    return true;
  }
}
