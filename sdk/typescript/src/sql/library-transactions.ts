// Runs the transactions of a query builder or an ORM, and confirms their commits.
//
// Most of these libraries discard the response to COMMIT. A check before the commit would not do, because a
// query that nobody awaits can fail between the two. So the server is asked afterwards.

import { errorFor, HandlerError, invalid, messageOf } from "../core/errors.js";
import { connectionOf, queryRow, toTransaction } from "./client.js";
import { rolledBack, survive, type Transactions, type Work } from "./transactions.js";
import type { SqlClient, Transact } from "./types.js";

const TRANSACTION_ID = "SELECT txid_current()::text AS id";
const TRANSACTION_STATUS = "SELECT txid_status($1::text::bigint) AS status";

export class LibraryTransactions<C> implements Transactions<C> {
  /** `root` queries outside any transaction. Without it, a confirmation needs a second transaction. */
  constructor(
    private readonly transact: Transact<C>,
    private readonly root?: SqlClient,
  ) {}

  async run<T>(work: Work<C, T>): Promise<T> {
    let id: unknown;
    const result = await this.#runUnconfirmed((transaction, client) => {
      id = undefined; // The application's function may retry the transaction.
      const requireCommit = async () => {
        [id] = await queryRow(client, TRANSACTION_ID);
      };
      const waiveCommit = () => (id = undefined);
      return work({ transaction, client, requireCommit, waiveCommit });
    });
    if (id !== undefined) await this.#confirm(id);
    return result;
  }

  async #runUnconfirmed<T>(work: (transaction: C, client: SqlClient) => Promise<T>): Promise<T> {
    let end = undefined as { result: T } | { error: unknown } | undefined;
    const progress = { hasStarted: false };
    const commit = this.transact(async (transaction) => {
      progress.hasStarted = true;
      end = undefined; // The application's function may retry the transaction.
      try {
        const client = toTransaction(transaction);
        survive(connectionOf(client));
        end = { result: await work(transaction, client) };
      } catch (error) {
        end = { error };
        throw error;
      }
    });
    await Promise.resolve(commit).catch((error: unknown) => {
      // Keep an earlier error of the work, because this one may only be that of the rollback.
      if (!end || "result" in end) end = { error };
    });
    if (!end) throw progress.hasStarted ? endedEarly() : notTransact();
    if ("error" in end) throw end.error;
    return end.result;
  }

  async #confirm(id: unknown): Promise<void> {
    try {
      if (this.root) await checkCommitted(this.root, id);
      else await this.#runUnconfirmed((_, client) => checkCommitted(client, id));
    } catch (cause) {
      if (cause instanceof HandlerError) throw cause;
      const text = `cannot confirm the commit (${messageOf(cause)}); do not acknowledge the message`;
      throw errorFor(text, { code: "UNAVAILABLE", outcome: "unknown", cause });
    }
  }
}

async function checkCommitted(client: SqlClient, id: unknown): Promise<void> {
  const [status] = await queryRow(client, TRANSACTION_STATUS, [id]);
  if (status === "committed") return;
  if (status === "aborted") throw rolledBack();
  const text = "the transaction is still open; begin it outside any other one, and await every nested transaction";
  throw new HandlerError(text, { code: "HANDLER_FAILED", outcome: "unknown" });
}

function endedEarly(): HandlerError {
  const text = "the transaction ended early; the handler must not commit or roll back";
  return new HandlerError(text, { code: "HANDLER_FAILED", outcome: "unknown" });
}

export function notTransact(): Error {
  return invalid("pass a node-postgres Pool, or a function such as (work) => db.transaction(work)");
}

/** A Knex instance is a function too. */
export function isTransact(db: unknown): db is Transact<unknown> {
  return typeof db === "function" && !("transaction" in db);
}
