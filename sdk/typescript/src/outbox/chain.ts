// Groups a page's events into chains.

import type { Entry, Row } from "./rows.js";
import { PAGE_ROWS, type Walk } from "./walk.js";

/**
 * Events of one order key, from the oldest on, that one statement returned. A retry or an unordered
 * event is a chain of its own.
 */
export interface Chain<R extends Entry = Row> {
  /** The order key, or the ID of an unordered event. */
  key: string | bigint;
  page: Page;
  rows: [R, ...R[]];
}

/** Tracks the chains that were chosen from one page. */
interface Page {
  walk: Walk;
  /** Later events can be read only after some of these have been tried. */
  hidesOthers: boolean;
  /** The number of chains that have not ended. */
  open: number;
  /** Whether an event was confirmed or parked. */
  progressed: boolean;
}

export type AttemptKind = "first" | "retry";

export function kindOf(chain: Chain<Entry>): AttemptKind {
  return chain.page.walk.kind === "due" ? "retry" : "first";
}

/** Groups the rows that are not blocked. */
export function toChains(walk: Walk, rows: Entry[]): Chain<Entry>[] {
  const page = { walk, hidesOthers: walk.kind === "oldest" && rows.length === PAGE_ROWS, open: 0, progressed: false };
  const chains = new Map<Chain["key"], Chain<Entry>>();
  for (const row of rows) {
    if (row.blocked !== null) continue;
    const key = row.order_key ?? BigInt(row.id);
    const chain = chains.get(key);
    if (chain) chain.rows.push(row);
    else chains.set(key, { key, page, rows: [row] });
  }
  return [...chains.values()];
}
