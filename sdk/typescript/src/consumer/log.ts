// A consumer's log.

const WARN_MS = 30_000;
const STALE_WARN_MS = 3_600_000;

export interface Logger {
  info(text: string): unknown;
  warn(text: string): unknown;
  error(text: string): unknown;
}

export class Throttle {
  readonly #due = new Map<string, number>();
  readonly #stale = { count: 0, reported: 0, due: 0 };

  constructor(
    private readonly logger: Logger,
    private readonly consumer: string,
  ) {}

  write(level: keyof Logger, text: string): void {
    this.logger[level](`kvonce: consumer ${JSON.stringify(this.consumer)}: ${text}`);
  }

  /** Logs each kind of warning at most twice a minute. */
  warn(kind: string, detail: string): void {
    if (performance.now() < (this.#due.get(kind) ?? 0)) return;
    this.#due.set(kind, performance.now() + WARN_MS);
    this.write("warn", `${kind}: ${detail}`);
  }

  /** Warns rarely, because some programs expect stale messages. Tenfold growth shows a burst. */
  stale(key: string): void {
    const stale = this.#stale;
    if (++stale.count < 10 * stale.reported && performance.now() < stale.due) return;
    stale.reported = stale.count;
    stale.due = performance.now() + STALE_WARN_MS;
    this.write(
      "warn",
      `dropped a stale message, ${JSON.stringify(key)} (${stale.count} so far); this is harmless if newer messages ` +
        "replace older ones; otherwise reconcile the stale keys (docs/concepts/message-keys.md)",
    );
  }
}
