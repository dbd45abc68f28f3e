// The state of an attempt at a message.

import type { Buffer } from "node:buffer";

import type { RawFingerprint } from "../inbox/fingerprint.js";
import type { BrokerMessage } from "./message.js";

/** What this process knows of a message's earlier attempts. The store has the count that matters. */
export interface History {
  failures: number;
  waits: number;
  transientErrors: number;
  /** The messages that were applied when the handler last ran. */
  appliedBefore?: number;
}

/** One attempt at a message with a valid key. */
export interface Job {
  message: BrokerMessage;
  key: Buffer;
  label: string;
  fingerprint: RawFingerprint;
  history: History;
  /** Whether the handler was called. */
  started?: boolean;
  returned?: boolean;
  /** Whether it threw GiveUp, and not a call that it made. */
  gaveUp?: boolean;
}
