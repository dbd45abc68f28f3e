import type { Buffer } from "node:buffer";

import type { STATEMENTS } from "./statements.js";

export const TABLES = ["messages", "entities", "failures"];

export type Statement = keyof typeof STATEMENTS;

/** What a consumer or an import needs for its own statements. */
export interface InboxTables {
  consumer: Buffer;
  retentionMs: number;
  /** False for an inbox that was given no retention and handles no messages, which may be only a cleanup job. */
  knowsRetention: boolean;
  sql: (name: Statement, table?: string) => string;
  rowId: (name: Uint8Array) => Buffer;
  toKey: (key: unknown) => Buffer;
}
