// Groups a page's events into batches.

import type { Entry, Row } from "./rows.js";
import { PAGE_ROWS, type Scan } from "./scan.js";

/**
 * Events of one order key, from the oldest on, that one statement returned. A retry or an unordered
 * event is a batch of its own.
 */
export interface Batch<R extends Entry = Row> {
  /** The order key, or the ID of an unordered event. */
  key: string | bigint;
  page: Page;
  rows: [R, ...R[]];
}

/** Tracks the batches that were chosen from one page. */
interface Page {
  scan: Scan;
  /** Later events can be read only after some of these have been tried. */
  hidesOthers: boolean;
  /** The number of batches that have not ended. */
  open: number;
  /** Whether an event was confirmed or parked. */
  progressed: boolean;
}

export type AttemptKind = "first" | "retry";

export function kindOf(batch: Batch<Entry>): AttemptKind {
  return batch.page.scan.kind === "due" ? "retry" : "first";
}

/** Groups the rows that are not blocked. */
export function toBatches(scan: Scan, rows: Entry[]): Batch<Entry>[] {
  const page = { scan, hidesOthers: scan.kind === "oldest" && rows.length === PAGE_ROWS, open: 0, progressed: false };
  const batches = new Map<Batch["key"], Batch<Entry>>();
  for (const row of rows) {
    if (row.blocked !== null) continue;
    const key = row.order_key ?? BigInt(row.id);
    const batch = batches.get(key);
    if (batch) batch.rows.push(row);
    else batches.set(key, { key, page, rows: [row] });
  }
  return [...batches.values()];
}
