// Rejects the use of a Drizzle transaction that has ended. Its object keeps a connection that may
// already serve another request, and neither it nor the connection shows that.

import { warnOfMissingMember } from "./private-members.js";
import type { SqlClient } from "./types.js";

/** A database or a transaction. */
export interface Drizzle {
  session: { client: SqlClient };
  transaction: (this: Drizzle, callback: (tx: Drizzle) => unknown, ...rest: unknown[]) => Promise<unknown>;
}

const observed = new WeakSet<Drizzle>();
const ended = new WeakSet<Drizzle | Drizzle["session"]>();

export class DrizzleClient implements SqlClient {
  readonly connection: SqlClient;

  constructor(private readonly db: Drizzle) {
    this.connection = db.session.client;
    const prototype = databasePrototype(db);
    observeTransactions(prototype);
    if ("rollback" in db && (prototype === db || !observed.has(prototype))) {
      warnOfMissingMember("Drizzle", "a shared transaction method that can be wrapped");
    }
  }

  async query(text: string, values?: unknown[]): ReturnType<SqlClient["query"]> {
    if (ended.has(this.db) || ended.has(this.db.session)) {
      throw Object.assign(new Error("the Drizzle transaction has ended"), { code: "25P01" });
    }
    return this.connection.query(text, values);
  }
}

/** Returns the object from which every database inherits `transaction`. */
function databasePrototype(db: Drizzle): Drizzle {
  const parent = Object.getPrototypeOf(db) as object | null;
  return parent && "transaction" in parent ? databasePrototype(parent as Drizzle) : db;
}

/** Wraps the public method, because Drizzle has no event for the end of a transaction. */
function observeTransactions(prototype: Drizzle): void {
  if (observed.has(prototype) || Object.isFrozen(prototype)) return;
  observed.add(prototype);
  const original = prototype.transaction;
  prototype.transaction = async function (callback, ...rest) {
    let current: Drizzle | undefined;
    try {
      return await original.call(this, (tx) => callback((current = tx)), ...rest);
    } finally {
      // On a pool, a transaction has a session of its own, which its nested transactions share.
      if (current) ended.add(current);
      if (current?.session && current.session !== this.session) ended.add(current.session);
    }
  };
}
