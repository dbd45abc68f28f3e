// Pages through one kind of events in passes.

import { queryRow } from "../sql/client.js";
import type { SqlClient } from "../sql/types.js";
import { type Entry, type Int8, type Rows, withRows } from "./rows.js";

/** The limit in the statements. */
export const PAGE_ROWS = 200;
const UNBOUNDED = "9223372036854775807";
/**
 * A scan cools down after each pass, so that a backlog that cannot be sent does not keep the
 * database busy.
 */
const COOLDOWN_FACTOR = 4;
const MAX_COOLDOWN_MS = 5000;
/** Gives new batches time to end, because "oldest" reads past every event of a busy key. */
const UNINDEXED_COOLDOWN_MS = 250;

interface Pass {
  /** The next page's cursor, in the fields that the scan's kind needs. */
  afterId: Int8;
  afterTime: Int8;
  fromKey: string;
  /** Ends the pass, although events keep arriving. */
  upperBound: Int8;
  readMs: number;
}

export class Scan {
  /** Set when a page's batches have made progress. */
  skipCooldown = false;
  #pass: Pass | undefined;
  /** The pass as it was before the last page. */
  #previous: Pass | undefined;
  /** The next page is the previous one, and is not urgent. */
  #repeating = false;
  #cooldownUntil = -Infinity;

  /** The kind is also the name of the statement. */
  constructor(
    readonly kind: "due" | "unordered" | "keys" | "oldest",
    private readonly rows: Rows,
  ) {}

  hasMore(): boolean {
    return !this.#repeating && (this.#pass !== undefined || this.skipCooldown);
  }

  isCoolingDown(): boolean {
    return !this.#pass && !this.skipCooldown && performance.now() < this.#cooldownUntil;
  }

  /** Returns the next page, and starts a pass if necessary. */
  async read(client: SqlClient, busyRows: () => Entry[]): Promise<Entry[]> {
    const start = performance.now();
    if (!this.#pass) this.skipCooldown = false;
    const pass = this.#pass ?? { afterId: 0, afterTime: 1, fromKey: "", upperBound: UNBOUNDED, readMs: 0 };
    this.#previous = { ...pass };
    this.#repeating = false;
    let statement = this.rows.sql(this.kind);
    // The list must not be empty.
    if (this.kind === "oldest") statement = withRows(statement, [...busyRows(), { id: 0, created_at: 0 }]);
    const page = (await client.query(statement, [this.rows.name, ...this.#cursor(pass)])).rows as Entry[];
    const last = this.kind === "oldest" ? undefined : page[PAGE_ROWS - 1];
    if (last) await this.#advance(client, pass, page, last);
    this.#pass = last && pass;
    pass.readMs += performance.now() - start;
    const minCooldownMs = this.kind === "oldest" && page.length > 0 ? UNINDEXED_COOLDOWN_MS : 0;
    const cooldownMs = Math.min(COOLDOWN_FACTOR * pass.readMs, MAX_COOLDOWN_MS);
    this.#cooldownUntil = performance.now() + Math.max(cooldownMs, minCooldownMs);
    return page;
  }

  /** Keeps events that will soon be admitted from waiting for the rest of a long pass. */
  repeatPage(): void {
    if (!this.#pass || !this.#previous) return;
    this.#pass = { ...this.#previous, upperBound: this.#pass.upperBound, readMs: this.#pass.readMs };
    this.#repeating = true;
  }

  #cursor({ afterId, afterTime, fromKey, upperBound }: Pass): unknown[] {
    const due = [afterTime, afterTime, afterId, upperBound];
    return { due, unordered: [afterId, upperBound], keys: [fromKey, upperBound], oldest: [] }[this.kind];
  }

  /** Moves past a full page, and removes the rows that it leaves to the next one. */
  async #advance(client: SqlClient, pass: Pass, page: Entry[], last: Entry): Promise<void> {
    // Most passes have one page, and need no limit.
    if (pass.upperBound === UNBOUNDED) {
      const [lastId, nowMs] = (await queryRow(client, this.rows.sql("top"))) as [Int8, Int8];
      pass.upperBound = this.kind === "due" ? nowMs : lastId;
    }
    pass.afterId = last.id;
    pass.afterTime = last.retry_at;
    if (this.kind !== "keys" || last.order_key === null) return;
    // A key near the end of a page would get only a few events in each pass, so it starts the next
    // page.
    const lastKeyAt = page.findIndex((row) => row.order_key === last.order_key);
    if (lastKeyAt > PAGE_ROWS / 2) {
      page.length = lastKeyAt;
      pass.fromKey = last.order_key;
    } else {
      pass.fromKey = `${last.order_key}\x01`; // the smallest later key, because keys have no NUL
    }
    if (!hasOnlyBlockedKeys(page)) return;
    const [next] = await queryRow(client, this.rows.sql("skip"), [this.rows.name, pass.fromKey]);
    if (typeof next === "string") pass.fromKey = next;
  }
}

/** This is false for a single key, because the next page skips its backlog anyway. */
function hasOnlyBlockedKeys(page: Entry[]): boolean {
  return page[0]?.order_key !== page.at(-1)?.order_key && page.every((row) => row.blocked !== null);
}
