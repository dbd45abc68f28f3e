// The client that a handler receives from a pool. It keeps the handler in its transaction.

import { HandlerError, invalid } from "../core/errors.js";
import { rejectStrayWriteIn } from "./stray-writes.js";
import type { SqlClient } from "./types.js";

const BEGIN = /^\s*(?:begin|start\s+transaction)\b(?:\s+(?:work|transaction))?(.*?)[\s;]*$/is;
const COMMIT = /^\s*(commit|end)(\s+(work|transaction))?[\s;]*$/i;
const ROLLBACK = /^\s*(rollback|abort)(\s+(work|transaction))?[\s;]*$/i;

export type Query = string | { text?: string } | undefined;

/**
 * Existing code often has transactions of its own, as through Drizzle. They join the message's. A savepoint
 * would not do for a rollback, because it would also undo the queries that run concurrently.
 */
export async function lend<T>(
  client: SqlClient,
  onDeferredCommit: () => void,
  work: (lent: SqlClient) => Promise<T>,
): Promise<T> {
  const state = { hasEnded: false, hasRolledBack: false };
  const send = client.query.bind(client) as (...args: unknown[]) => unknown;
  const query = (statement: Query, ...rest: unknown[]): unknown => {
    const text = textOf(statement);
    try {
      // A late query, as from another branch of Promise.all, would commit alone or join another message.
      if (state.hasEnded) throw invalid("the handler's transaction has ended; await every query");
      if (BEGIN.exec(text)?.[1]) throw invalid("a transaction inside a handler cannot have its own settings");
      rejectStrayWriteIn(lent, text);
    } catch (error) {
      return refuse(error as Error, rest);
    }
    if (COMMIT.test(text)) onDeferredCommit();
    state.hasRolledBack ||= ROLLBACK.test(text);
    return send([BEGIN, COMMIT, ROLLBACK].some((control) => control.test(text)) ? "" : statement, ...rest);
  };
  const lent: SqlClient = Object.assign(Object.create(client) as SqlClient, { query, release: () => undefined });
  const result = await work(lent).finally(() => (state.hasEnded = true));
  if (!state.hasRolledBack) return result;
  const text = "a transaction inside the handler rolled back, which fails the message; use a savepoint instead";
  throw new HandlerError(text, { code: "HANDLER_FAILED", outcome: "not_applied" });
}

export function textOf(statement: Query): string {
  return typeof statement === "string" ? statement : (statement?.text ?? "");
}

/** Fails a call of `query`. A caller that passes a callback would ignore a rejected promise. */
function refuse(error: Error, args: unknown[]): Promise<never> {
  if (typeof args.at(-1) === "function") throw error;
  return Promise.reject(error);
}
