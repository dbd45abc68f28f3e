// Finds PostgreSQL's error code in the errors of node-postgres and of the libraries that wrap them.

import { property } from "./adapter.js";

/** PostgreSQL's code for a transaction that it has rolled back because it took too long. */
export const TRANSACTION_TIMEOUT = "25P04";

/** Prisma replaces the code of a socket's error with one of these kinds. */
const PRISMA_SOCKET_STATES: Partial<Record<string, string>> = {
  DatabaseNotReachable: "08001",
  ConnectionClosed: "08006",
  SocketTimeout: "08006",
};

/** Returns the SQLSTATE, any other code that the error has, or an empty string. */
export function sqlState(error: unknown): string {
  if (!(error instanceof Error)) return "";
  const source = driverError(error);
  return prismaState(error) ?? ("code" in source ? String(source.code) : "");
}

/** Whether the server reported the error. */
export function isDatabaseError(error: unknown): boolean {
  return error instanceof Error && ("severity" in driverError(error) || "originalCode" in prismaCause(error));
}

/** TypeORM needs no case, because it copies the driver's properties. */
function driverError(error: Error): Error {
  if (error.name.startsWith("Sequelize") && "parent" in error && error.parent instanceof Error) return error.parent;
  const isFromDrizzle = "query" in error && "params" in error;
  return isFromDrizzle && error.cause instanceof Error ? error.cause : error;
}

function prismaState(error: Error): string | undefined {
  // P2028 is any error of a transaction, including a failure to start one.
  if (property(error, "code") === "P2028") {
    if (property(error, "meta", "timeout")) return TRANSACTION_TIMEOUT;
    if (/Transaction (already closed|not found)/.test(error.message)) return "25P01";
  }
  const { originalCode, kind = "" } = prismaCause(error);
  return originalCode ?? PRISMA_SOCKET_STATES[kind];
}

/** Prisma does not wrap its adapter's error if a commit fails. */
function prismaCause(error: Error): { originalCode?: string; kind?: string } {
  const adapterError = error.name === "DriverAdapterError" ? error : property(error, "meta", "driverAdapterError");
  return property(adapterError, "cause") ?? {};
}
