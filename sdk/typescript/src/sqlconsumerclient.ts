// The client that a SqlConsumer's handler receives from a pool. It keeps the handler in its transaction.

import { invalid } from "./errors.js";
import type { SqlClient } from "./sqlclient.js";

/** Existing code often has transactions of its own, as through Drizzle. They become savepoints. */
const BEGIN = /^\s*(begin|start\s+transaction)\b(?:\s+(?:work|transaction))?(.*?)[\s;]*$/is;
const END = /^\s*(commit|end|rollback|abort)(?:\s+(?:work|transaction))?[\s;]*$/i;
const SAVEPOINT = "SAVEPOINT kvonce_handler";

type Query = string | { text?: string } | undefined;

/** Returns the client for one transaction, and a function that ends its use. */
export function lend(client: SqlClient): [SqlClient, () => void] {
  let depth = 0;
  let hasEnded = false;
  const translate = (text: string): string => {
    const [begin, end] = [BEGIN.exec(text), END.exec(text)];
    if (begin?.[2]) throw invalid("a transaction inside a handler cannot have its own settings");
    if (end && depth === 0) throw invalid("the handler must not end its transaction; return or throw instead");
    if (!begin && !end) return text;
    depth += begin ? 1 : -1;
    if (begin) return SAVEPOINT;
    return /commit|end/i.test(text) ? `RELEASE ${SAVEPOINT}` : `ROLLBACK TO ${SAVEPOINT}; RELEASE ${SAVEPOINT}`;
  };
  const send = client.query.bind(client) as (...args: unknown[]) => unknown;
  const query = (statement: Query, ...rest: unknown[]): unknown => {
    try {
      // As from another branch of Promise.all. It would commit alone, or join another message.
      if (hasEnded) throw invalid("the handler's transaction has ended; await every query");
      const text = typeof statement === "string" ? statement : (statement?.text ?? "");
      const translated = translate(text);
      return send(translated === text ? statement : translated, ...rest);
    } catch (error) {
      if (typeof rest.at(-1) === "function") throw error;
      return Promise.reject(error as Error);
    }
  };
  const lent = Object.assign(Object.create(client) as SqlClient, { query, release: () => undefined });
  return [lent, () => (hasEnded = true)];
}
