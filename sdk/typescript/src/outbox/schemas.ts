// Warns of events that were added to another schema's tables, where no relay runs.

import { queryNumber } from "../sql/client.js";
import { inSchema, otherSchemas } from "../sql/schemas.js";
import type { SqlClient } from "../sql/types.js";
import type { Rows } from "./rows.js";

/** How long one status check may start queries in other schemas. */
const BUDGET_MS = 250;
/**
 * Each schema adds this much to the interval between the starts of two searches, which limits their
 * cost if each of many schemas has a relay.
 */
const PASS_MS_PER_SCHEMA = 1000;
const MAX_NAMED = 10;
const UNRELAYED =
  "other schemas have events that no relay publishes; " +
  "use the option schema to run a relay for each schema, or to add all events to one schema";

type Outbox = Pick<Rows, "name" | "sql">;

export class OtherSchemas {
  /** What remains of the current pass. */
  #pending: string[] = [];
  #nextPassAt = -Infinity;

  /** Continues the search. After an error, the caller must close the client, but can keep relaying. */
  async warnOfUnrelayed(client: SqlClient, outbox: Outbox): Promise<void> {
    if (this.#pending.length === 0 && performance.now() >= this.#nextPassAt) {
      this.#pending = await otherSchemas(client, outbox.sql);
      this.#nextPassAt = performance.now() + this.#pending.length * PASS_MS_PER_SCHEMA;
    }
    const found: string[] = [];
    const deadline = performance.now() + BUDGET_MS;
    while (found.length < MAX_NAMED && performance.now() < deadline) {
      const schema = this.#pending.shift();
      if (schema === undefined) break;
      if (await hasUnrelayed(client, outbox, schema)) found.push(schema);
    }
    if (found.length === 0) return;
    process.emitWarning(`outbox "${outbox.name}": ${UNRELAYED}: ${found.join(", ")}`, "KvonceWarning");
  }
}

async function hasUnrelayed(client: SqlClient, { name, sql }: Outbox, schema: string): Promise<boolean> {
  await client.query(`BEGIN; ${sql("limit_time")}`);
  const found = await queryNumber(client, inSchema(sql("has_unrelayed"), schema, name)).catch(() => 0);
  await client.query("ROLLBACK");
  return found > 0;
}
