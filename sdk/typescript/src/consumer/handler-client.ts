// The client that a SqlConsumer's handler receives from a pool. It keeps the handler in its transaction.

import { invalid } from "../core/errors.js";
import type { SqlClient } from "../sql/types.js";

const BEGIN = /^\s*(?:begin|start\s+transaction)\b(?:\s+(?:work|transaction))?(.*?)[\s;]*$/is;
const COMMIT = /^\s*(commit|end)(\s+(work|transaction))?[\s;]*$/i;
const ROLLBACK = /^\s*(rollback|abort)(\s+(work|transaction))?[\s;]*$/i;

type Query = string | { text?: string } | undefined;

/**
 * Existing code often has transactions of its own, as through Drizzle. They join the message's. A savepoint
 * would not do for a rollback, because it would also undo the queries that run concurrently.
 */
export async function lend(
  client: SqlClient,
  onDeferredCommit: () => void,
  work: (lent: SqlClient) => Promise<void>,
): Promise<void> {
  const state = { hasEnded: false, hasRolledBack: false };
  const send = client.query.bind(client) as (...args: unknown[]) => unknown;
  const query = (statement: Query, ...rest: unknown[]): unknown => {
    const text = typeof statement === "string" ? statement : (statement?.text ?? "");
    // A late query, as from another branch of Promise.all, would commit alone or join another message.
    if (state.hasEnded) return refuse("the handler's transaction has ended; await every query", rest);
    if (BEGIN.exec(text)?.[1]) return refuse("a transaction inside a handler cannot have its own settings", rest);
    if (COMMIT.test(text)) onDeferredCommit();
    state.hasRolledBack ||= ROLLBACK.test(text);
    return send([BEGIN, COMMIT, ROLLBACK].some((control) => control.test(text)) ? "" : statement, ...rest);
  };
  try {
    await work(Object.assign(Object.create(client) as SqlClient, { query, release: () => undefined }));
  } finally {
    state.hasEnded = true;
  }
  if (!state.hasRolledBack) return;
  throw new Error("a transaction inside the handler rolled back, which fails the message; use a savepoint instead");
}

function refuse(problem: string, args: unknown[]): Promise<never> {
  if (typeof args.at(-1) === "function") throw invalid(problem);
  return Promise.reject(invalid(problem));
}
