// A consumer's log.

const WARN_MS = 30_000;

export interface Logger {
  info(text: string): unknown;
  warn(text: string): unknown;
  error(text: string): unknown;
}

export class Throttle {
  readonly #due = new Map<string, number>();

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
}
