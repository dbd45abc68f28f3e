// Reports the default writes that the client registry could not take.

const INTERVAL_MS = 60_000;

let unreported = 0;
let dueAt = -Infinity;

/** Counts a write, and warns if the last warning was at least a minute ago. */
export function countFallback(cause: Error): void {
  unreported++;
  if (performance.now() < dueAt) return;
  const summary = `${unreported} writes used an idempotency key, because the client registry could not take them`;
  process.emitWarning(`${summary}: ${cause.message}`, "KvonceWarning");
  unreported = 0;
  dueAt = performance.now() + INTERVAL_MS;
}
