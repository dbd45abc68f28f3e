// The SQL outbox, which publishes an event if, and only if, the caller's PostgreSQL transaction commits.

import { Buffer } from "node:buffer";

import type { Data } from "../core/bytes.js";
import { invalid } from "../core/errors.js";
import { checkDuration, checkFields, checkFunction, checkSignal, optional } from "../core/validate.js";
import { connectionOf, explainNoTransaction, sqlState, toClient, toTransaction } from "../sql/client.js";
import { unlessBusy } from "../sql/overlap.js";
import { checkSchema } from "../sql/schemas.js";
import { rejectStrayWriteIn } from "../sql/stray-writes.js";
import { checkPrefix, createTables, warnIfSlow } from "../sql/tables.js";
import type {
  SqlBuilder,
  SqlBuilderTransaction,
  SqlClient,
  SqlDatabase,
  SqlPool,
  SqlTransaction,
} from "../sql/types.js";
import { checkText, type NewOutboxEvent, type OutboxStatus, type Publisher, toColumns } from "./event.js";
import { Relay } from "./relay.js";
import { Rows } from "./rows.js";
import { Sender } from "./sender.js";

export interface SqlOutboxOptions {
  /** The start of the table names. Outboxes can share tables. Default: `kvonce_outbox`. */
  tablePrefix?: string | undefined;
  /** The schema of the tables, so that one relay serves all tenants. By default each connection chooses. */
  schema?: string | undefined;
  /** The limit for the sum of an event's fields, up to 1 MiB. Default: 256,000. */
  maxEventBytes?: number | undefined;
}

export interface RelayOptions {
  /** Stops the relay, which then waits up to 5 seconds for running publishers. */
  signal?: AbortSignal | undefined;
  /** How many events are published at a time. Default: 100. */
  concurrency?: number | undefined;
  /** When an attempt counts as failed. Default: 20 seconds. */
  publishTimeoutMs?: number | undefined;
  /** How often an idle relay looks for events. Default: 50. */
  pollIntervalMs?: number | undefined;
  /**
   * Where this relay publishes, such as `exchange orders`, in up to 200 bytes. A relay warns if the
   * active one has declared another destination. The text is stored and logged, so leave out passwords.
   */
  destination?: string | undefined;
}

/**
 * A named queue of events in tables of your own database. It needs no cluster and holds no connection.
 * Errors of the driver are thrown unchanged.
 */
export class SqlOutbox {
  readonly #rows: Rows;
  readonly #maxEventBytes: number;

  /**
   * Name an outbox after the service and the destination, such as "orders-to-kafka". A relay publishes
   * every event that was added under its name.
   */
  constructor(dialect: "postgres" | "postgresql", name: string, options: SqlOutboxOptions = {}) {
    checkFields("options", options, ["tablePrefix", "schema", "maxEventBytes"]);
    checkText("the outbox's name", name);
    const prefix = checkPrefix(dialect, options.tablePrefix ?? "kvonce_outbox");
    this.#rows = new Rows(name, prefix, checkSchema(options.schema));
    this.#maxEventBytes = checkRange("maxEventBytes", options.maxEventBytes ?? 256_000, 1 << 20);
  }

  /** Returns the statements that create the tables, for a migration tool. They can be repeated. */
  schema(): string {
    return this.#rows.sql("schema");
  }

  /** Creates the tables unless they exist. */
  async createSchema(db: SqlClient | SqlBuilder | SqlDatabase): Promise<void> {
    await warnIfSlow(createTables(toClient(db), this.#rows.sql));
  }

  /** Checks the tables and the permissions. Call it at startup to fail early. */
  async check(db: SqlClient | SqlBuilder | SqlDatabase): Promise<void> {
    await warnIfSlow(this.#rows.check(toClient(db)));
  }

  /**
   * Stores an event in the open transaction. Roll back after any error. An invalid argument throws
   * synchronously, so that it prevents the commit even if the call is not awaited.
   */
  add(
    transaction: (SqlClient & { totalCount?: never }) | SqlBuilderTransaction | SqlTransaction,
    event: NewOutboxEvent,
  ): Promise<void> {
    const client = toTransaction(transaction);
    const values = [this.#rows.name, ...toColumns(event, this.#maxEventBytes)];
    rejectStrayWriteIn(connectionOf(client), this.#rows.sql("add"));
    const insert = this.#rows.sql("add").replace(/\$(\d)/g, (_, n: string) => literal(values[Number(n) - 1]));
    // The savepoint fails outside a transaction. Everything is one query, which cannot have parameters,
    // so that no COMMIT or ROLLBACK can overtake the insert.
    const send = async () => {
      const { durability, sql } = this.#rows;
      const statements = ["SAVEPOINT kvonce_probe", "RELEASE kvonce_probe", insert];
      if (!durability.checked) statements.push(sql("check_durability"));
      const result = await client.query(statements.join("; ")).catch(explainNoTransaction);
      if (Array.isArray(result)) durability.report(result);
      else if (!durability.checked) await this.#checkDurability(client);
    };
    return warnIfSlow(unlessBusy(client, send));
  }

  /** Kysely and Prisma return no rows for several statements. */
  async #checkDurability(client: SqlClient): Promise<void> {
    try {
      this.#rows.durability.report(await client.query(this.#rows.sql("check_durability")));
    } catch (error) {
      if (sqlState(error) !== "25P01") throw error; // The transaction can end first if add is not awaited.
    }
  }

  /** Describes the unpublished events. It also works if no relay is running. */
  async status(db: SqlClient | SqlBuilder | SqlDatabase): Promise<OutboxStatus> {
    return warnIfSlow(this.#rows.status(toClient(db)));
  }

  /**
   * Publishes events until the signal aborts. Any number of processes can run a relay, and one is
   * active. It waits while the database is unavailable, and rejects if a table or permission is missing.
   */
  async relay(pool: SqlPool, publish: Publisher, options: RelayOptions = {}): Promise<void> {
    if (toClient(pool) !== pool || !("totalCount" in pool)) {
      throw invalid("the relay needs a node-postgres Pool; with an ORM, create one for the primary database");
    }
    checkFunction("publish", publish);
    checkFields("options", options, ["signal", "concurrency", "publishTimeoutMs", "pollIntervalMs", "destination"]);
    const signal = optional("signal", options.signal, checkSignal);
    const concurrency = checkRange("concurrency", options.concurrency ?? 100, 1000);
    const timeoutMs = checkDuration("publishTimeoutMs", options.publishTimeoutMs ?? 20_000);
    const pollIntervalMs = checkRange("pollIntervalMs", options.pollIntervalMs ?? 50, 1000);
    const destination = options.destination ?? "";
    if (destination !== "") checkText("destination", destination, 200);
    const sender = new Sender(publish, concurrency, timeoutMs, signal);
    await new Relay(pool, this.#rows, sender, pollIntervalMs, destination, signal).run();
  }
}

/** Hexadecimal needs no escaping, whatever the server's settings are. */
function literal(value: Data | null | undefined): string {
  if (value === null || value === undefined) return "NULL";
  const bytes = `decode('${Buffer.from(value).toString("hex")}', 'hex')`;
  return typeof value === "string" ? `convert_from(${bytes}, 'UTF8')` : bytes;
}

function checkRange(name: string, value: number, maximum: number): number {
  if (Number.isInteger(value) && value >= 1 && value <= maximum) return value;
  throw invalid(`${name} must be an integer from 1 to ${maximum}`);
}
