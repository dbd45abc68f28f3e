// The outbox's rows and statements.

import { queryRow } from "../sql/client.js";
import { Durability } from "../sql/durability.js";
import { applyNames, qualify } from "../sql/schemas.js";
import { checkTable, checkVersion, warnIfLocalToWorker } from "../sql/tables.js";
import type { SqlClient } from "../sql/types.js";
import { isStringRecord, type OutboxEvent, type OutboxStatus } from "./event.js";
import { STATEMENTS } from "./statements.js";

/** The application can choose how node-postgres parses a bigint. */
export type Int8 = string | number | bigint;

/** What a page tells about an event. */
export interface Entry {
  id: Int8;
  created_at: Int8;
  failures: Int8;
  retry_at: Int8;
  topic: string;
  order_key: string | null;
  /** Not null if a failing event blocks this one. */
  blocked: unknown;
}

/** What is loaded only for chosen events. */
export interface Content {
  id: Int8;
  age_ms: Int8;
  event_key: string;
  headers: string;
  body: OutboxEvent["body"];
}

/** A stored event during one attempt to publish it. */
export interface Row extends Entry, Content {
  /** On the performance.now() clock. */
  addedAt: number;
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
    await warnIfLocalToWorker(db, this.sql, this.prefix);
    this.durability.report(await db.query(this.sql("check_durability")));
  }

  async status(db: SqlClient): Promise<OutboxStatus> {
    // Two of the statement's columns have the same name.
    const statement = `SELECT * FROM (${this.sql("status")}) AS status (events, failing, age)`;
    const [events, failing, age] = await queryRow(db, statement, [this.name, this.name, this.name]);
    return { events: Number(events), failing: Number(failing), oldestAgeMs: Math.max(Number(age), 0) };
  }
}

/** Fills in a statement's lists {ids} and {times}. */
export function withRows(statement: string, rows: Pick<Entry, "id" | "created_at">[]): string {
  const list = (column: "id" | "created_at") => () => [...new Set(rows.map((row) => row[column]))].join();
  return statement.replaceAll("{ids}", list("id")).replaceAll("{times}", list("created_at"));
}

export function toEvent({ event_key: key, topic, order_key: orderKey, headers: json, body }: Row): OutboxEvent {
  const headers: unknown = JSON.parse(json);
  if (!isStringRecord(headers)) throw new TypeError("the stored headers are not a JSON object of strings");
  const allHeaders = { ...headers, "Idempotency-Key": key, ...(orderKey ? { "Order-Key": orderKey } : {}) };
  return { key, topic, orderKey: orderKey ?? undefined, headers, allHeaders, body };
}
