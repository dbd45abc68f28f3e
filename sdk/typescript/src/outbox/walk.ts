// Pages through one kind of events in laps.

import { queryRow } from "../sql/client.js";
import type { SqlClient } from "../sql/types.js";
import { type Entry, type Int8, type Rows, withRows } from "./rows.js";

/** The limit in the statements. */
export const PAGE_ROWS = 200;
const NO_TOP = "9223372036854775807";
/** A walk rests after each lap, so that a backlog that cannot be sent does not keep the database busy. */
const REST_FACTOR = 4;
const MAX_REST_MS = 5000;
/** Gives new chains time to end, because "oldest" passes every event of a busy key. */
const UNINDEXED_REST_MS = 250;

interface Lap {
  /** The next page's position, in the fields that the walk's kind needs. */
  afterId: Int8;
  afterTime: Int8;
  fromKey: string;
  /** Ends the lap, although events keep arriving. */
  top: Int8;
  readMs: number;
}

export class Walk {
  /** Skips the rest after this lap, because its chains have made progress. */
  wanted = false;
  #lap: Lap | undefined;
  /** The lap as it was before the last page. */
  #previous: Lap | undefined;
  /** The next page is the previous one, and is not urgent. */
  #repeating = false;
  #restUntil = -Infinity;

  /** The kind is also the name of the statement. */
  constructor(
    readonly kind: "due" | "unordered" | "keys" | "oldest",
    private readonly rows: Rows,
  ) {}

  hasMore(): boolean {
    return !this.#repeating && (this.#lap !== undefined || this.wanted);
  }

  isResting(): boolean {
    return !this.#lap && !this.wanted && performance.now() < this.#restUntil;
  }

  /** Returns the next page, and starts a lap if necessary. */
  async read(client: SqlClient, busyRows: () => Entry[]): Promise<Entry[]> {
    const start = performance.now();
    if (!this.#lap) this.wanted = false;
    const lap = this.#lap ?? { afterId: 0, afterTime: 1, fromKey: "", top: NO_TOP, readMs: 0 };
    this.#previous = { ...lap };
    this.#repeating = false;
    let statement = this.rows.sql(this.kind);
    // The list must not be empty.
    if (this.kind === "oldest") statement = withRows(statement, [...busyRows(), { id: 0, created_at: 0 }]);
    const page = (await client.query(statement, [this.rows.name, ...this.#position(lap)])).rows as Entry[];
    const last = this.kind === "oldest" ? undefined : page[PAGE_ROWS - 1];
    if (last) await this.#advance(client, lap, page, last);
    this.#lap = last && lap;
    lap.readMs += performance.now() - start;
    const minRestMs = this.kind === "oldest" && page.length > 0 ? UNINDEXED_REST_MS : 0;
    this.#restUntil = performance.now() + Math.max(Math.min(REST_FACTOR * lap.readMs, MAX_REST_MS), minRestMs);
    return page;
  }

  /** Keeps events that will soon be admitted from waiting for the rest of a long lap. */
  repeatPage(): void {
    if (!this.#lap || !this.#previous) return;
    this.#lap = { ...this.#previous, top: this.#lap.top, readMs: this.#lap.readMs };
    this.#repeating = true;
  }

  #position({ afterId, afterTime, fromKey, top }: Lap): unknown[] {
    const due = [afterTime, afterTime, afterId, top];
    return { due, unordered: [afterId, top], keys: [fromKey, top], oldest: [] }[this.kind];
  }

  /** Moves past a full page, and removes the rows that it leaves to the next one. */
  async #advance(client: SqlClient, lap: Lap, page: Entry[], last: Entry): Promise<void> {
    // Most laps have one page, and need no limit.
    if (lap.top === NO_TOP) {
      const [lastId, nowMs] = (await queryRow(client, this.rows.sql("top"))) as [Int8, Int8];
      lap.top = this.kind === "due" ? nowMs : lastId;
    }
    lap.afterId = last.id;
    lap.afterTime = last.retry_at;
    if (this.kind !== "keys" || last.order_key === null) return;
    // A key near the end of a page would get only a few events in each lap, so it starts the next page.
    const lastKeyAt = page.findIndex((row) => row.order_key === last.order_key);
    if (lastKeyAt > PAGE_ROWS / 2) {
      page.length = lastKeyAt;
      lap.fromKey = last.order_key;
    } else {
      lap.fromKey = `${last.order_key}\x01`; // the smallest later key, because keys have no NUL
    }
    if (!hasOnlyBlockedKeys(page)) return;
    const [next] = await queryRow(client, this.rows.sql("skip"), [this.rows.name, lap.fromKey]);
    if (typeof next === "string") lap.fromKey = next;
  }
}

/** This is false for a single key, because the next page passes its backlog anyway. */
function hasOnlyBlockedKeys(page: Entry[]): boolean {
  return page[0]?.order_key !== page.at(-1)?.order_key && page.every((row) => row.blocked !== null);
}
