// A timeout for a connection of node-postgres whose server has gone silent.

import { Socket } from "node:net";
import process from "node:process";

import { checkDuration } from "../core/validate.js";

/**
 * Returns node-postgres's option `stream`, which closes a connection after `timeoutMs` without
 * traffic. A query or a commit would otherwise wait for a dead host until the kernel gives up.
 * The option `query_timeout` does not help, because it leaves the connection open.
 *
 * The timeout must exceed your longest query, your longest pause in a transaction, and the pool's
 * idle timeout. Use another pool for connections that wait for notifications.
 */
export function limitReads(timeoutMs: number): () => Socket {
  const limitMs = checkDuration("timeoutMs", timeoutMs);
  return () => {
    const socket = new Socket();
    socket.setTimeout(limitMs, () => {
      closeSilent(socket, limitMs);
    });
    return socket;
  };
}

function closeSilent(socket: Socket, limitMs: number): void {
  const text =
    `closing a database connection without traffic for ${limitMs} ms; ` +
    "if the database is healthy, raise the timeout of limitReads";
  process.emitWarning(text, "KvonceWarning");
  socket.destroy(); // Without an error, node-postgres reports an ordinary lost connection.
}
