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
  #replacement: { key: string; at: number; pauseMs: number } | undefined;

  confirmed(key: string): void {
    this.#confirmedAt = performance.now();
    this.#silence = undefined;
    if (key === this.#replacement?.key) this.#replacement = undefined;
  }

  /** Records a timeout or a rejection, and reports whether to replace the connection. */
  failed(connection: object, key: string, started: number): boolean {
    if (this.#silence?.connection !== connection) {
      this.#silence = { connection, since: Math.max(started, this.#confirmedAt) };
    }
    const now = performance.now();
    const { at, pauseMs } = this.#replacement ?? { at: now, pauseMs: 0 };
    if (now - this.#silence.since < MAX_SILENCE_MS || now - at < pauseMs) return false;
    this.#replacement = { key, at: now, pauseMs: Math.min(Math.max(2 * pauseMs, MIN_PAUSE_MS), MAX_PAUSE_MS) };
    return true;
  }
}
