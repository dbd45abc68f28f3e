// Deletes the SQL inbox's expired rows.

import { queryRow } from "./client.js";
import { type InboxTables, type Statement, TABLES } from "./inbox-tables.js";
import { extendExpired, type RetentionRaise, updateRaises } from "./retention.js";
import { askCitus } from "./tables.js";
import type { SqlClient } from "./types.js";

/** The limit in the statements "find_expired" and "cleanup". */
const BATCH = 500;

/** One pass over the tables. Each batch can use another connection. */
export class Cleanup {
  readonly #remaining = [...TABLES];
  #first = Number.MIN_SAFE_INTEGER;
  #citus: boolean | undefined;
  #raises: RetentionRaise[] | undefined;

  constructor(private readonly tables: InboxTables) {}

  get done(): boolean {
    return this.#remaining.length === 0;
  }

  /** Returns the number of deleted rows. */
  async deleteBatch(db: SqlClient): Promise<number> {
    this.#raises ??= await updateRaises(db, this.tables);
    const [found = 0, last = 0] = (await queryRow(db, this.#sql("find_expired"), [this.#first])).map(Number);
    if (found > 0) await this.#extendUpTo(db, this.#raises, last);
    const rows = found > 0 ? ((await this.#deleteUpTo(db, last)) ?? found) : 0;
    this.#first = rows > 0 ? last : last + 1; // Pass the rows that were extended, or are locked.
    if (found < BATCH) {
      this.#remaining.shift();
      this.#first = Number.MIN_SAFE_INTEGER;
    }
    return rows;
  }

  async #extendUpTo(db: SqlClient, raises: RetentionRaise[], last: number): Promise<void> {
    const expired = { table: this.#remaining[0] ?? "", first: this.#first, last };
    for (const raise of raises) await extendExpired(db, this.tables, raise, expired);
  }

  /** Returns no number if a wrapper of node-postgres loses the results of several statements. */
  async #deleteUpTo(db: SqlClient, last: number): Promise<number | undefined> {
    this.#citus ??= await askCitus(db, this.tables.sql, this.#sql("is_distributed"));
    if (!this.#citus) return (await db.query(this.#sql("cleanup"), [this.#first, last])).rowCount ?? 0;
    // On a pool, statements share a transaction only within one query, which cannot have parameters.
    const statement = this.#sql("cleanup_citus").replace("$1", String(this.#first)).replace("$2", String(last));
    const results: unknown = await db.query(`${this.#sql("limit_lock_waits")}; ${statement}`);
    return Array.isArray(results) ? (results.at(-1) as { rowCount: number }).rowCount : undefined;
  }

  #sql(name: Statement): string {
    return this.tables.sql(name, this.#remaining[0]);
  }
}
