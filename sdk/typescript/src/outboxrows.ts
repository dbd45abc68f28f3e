// Reads and changes the outbox's rows.

import { randomUUID } from "node:crypto";

import { isStringRecord, type OutboxEvent, type OutboxStatus } from "./outboxevent.js";
import { STATEMENTS } from "./outboxtext.js";
import { queryRow, type SqlClient } from "./sqlclient.js";
import { Durability } from "./sqldurability.js";
import { applyNames, qualify } from "./sqlschemas.js";
import { checkTable, checkVersion } from "./sqltables.js";

/** The application can choose how node-postgres parses a bigint. */
type Int8 = string | number | bigint;

/** A stored event during one attempt to publish it. */
export interface Row {
  id: Int8;
  created_at: Int8;
  failures: Int8;
  event_key: string;
  topic: string;
  order_key: string | null;
  headers: string;
  body: OutboxEvent["body"];
  error?: string;
}

export type Statement = keyof typeof STATEMENTS;

export class Rows {
  readonly durability = new Durability();

  constructor(
    readonly name: string,
    private readonly prefix: string,
    private readonly schema: string | undefined,
  ) {}

  readonly sql = (name: Statement): string => applyNames(STATEMENTS[name], "kvonce_outbox", this.prefix, this.schema);

  async check(db: SqlClient): Promise<void> {
    await checkVersion(db, this.sql, qualify(this.prefix, this.schema));
    for (const table of ["events", "relays"]) await checkTable(db, this.sql, `${this.prefix}_${table}`);
    this.durability.report(await db.query(this.sql("check_durability")));
  }

  async status(db: SqlClient): Promise<OutboxStatus> {
    // Two of the statement's columns have the same name.
    const statement = `SELECT * FROM (${this.sql("status")}) AS status (events, failing, age)`;
    const [events, failing, age] = await queryRow(db, statement, [this.name, this.name, this.name]);
    return { events: Number(events), failing: Number(failing), oldestAgeMs: Math.max(Number(age), 0) };
  }

  /**
   * Returns the next events, whose transactions no synchronous failover can lose any more. The client
   * must be closed after an error.
   */
  async read(client: SqlClient, retries: number): Promise<Row[]> {
    await client.query(`BEGIN ISOLATION LEVEL READ COMMITTED; ${this.sql("configure")}`);
    const rows = (await client.query(this.sql("read"), [this.name, retries, this.name])).rows as Row[];
    if (rows.length > 0) {
      // A write makes the commit wait until the standby has all that was read.
      const barrier = [randomUUID()];
      await client.query(this.sql("register"), barrier);
      await client.query(this.sql("unregister"), barrier);
    }
    await client.query("COMMIT");
    return rows.sort((a, b) => Number(BigInt(a.id) - BigInt(b.id)));
  }

  async executeFor(db: SqlClient, name: "delete" | "hold", rows: Row[]): Promise<void> {
    const list = (column: "id" | "created_at") => [...new Set(rows.map((row) => row[column]))].join();
    await db.query(this.sql(name).replaceAll("{ids}", list("id")).replaceAll("{times}", list("created_at")));
  }
}

export function toEvent({ event_key: key, topic, order_key: orderKey, headers: json, body }: Row): OutboxEvent {
  const headers: unknown = JSON.parse(json);
  if (!isStringRecord(headers)) throw new TypeError("the stored headers are not a JSON object of strings");
  const allHeaders = { ...headers, "Idempotency-Key": key, ...(orderKey ? { "Order-Key": orderKey } : {}) };
  return { key, topic, orderKey: orderKey ?? undefined, headers, allHeaders, body };
}
