// A ticket is the idempotency key in the error of a default write. It has all that any process
// needs to send that write's sequence number again. Every SDK uses the same format.

import { type Outcome, OutcomeUnknownError } from "../core/errors.js";
import { Identity } from "./identity.js";

/** The dot is not ASCII, so older clients and nodes do not take a ticket for a new key. */
const PREFIX = "kvonce-write\u00b7";
const HEX = "([0-9a-f]{32})";
const NUMBER = "([0-9]{1,19})";
const FORMAT = new RegExp(`^${PREFIX}${[HEX, NUMBER, NUMBER, NUMBER, HEX, HEX].join("\\.")}$`);
/** Also finds a ticket whose dot was mangled by an encoding, which must never run as a new key. */
const RESEMBLANCE = /kvonce-write(\u00b7|.{0,8}[0-9a-f]{32}\.)/su;

export interface Ticket {
  identity: Identity;
  sequence: bigint;
  firstOutstanding: bigint;
  salt: string;
}

export function formatTicket({ identity, sequence, firstOutstanding, salt }: Ticket): string {
  return PREFIX + [identity.clusterId, identity.clientId, sequence, firstOutstanding, salt, identity.secret].join(".");
}

/**
 * The ticket of an acknowledged write records its outcome, as a first outstanding number that no
 * request can have. Only Python issues one for an applied write, if its call is cancelled meanwhile.
 */
export const RECORDS_NOT_APPLIED = 0n;

export function recordedOutcome({ sequence, firstOutstanding }: Ticket): Outcome | undefined {
  if (firstOutstanding === RECORDS_NOT_APPLIED) return "not_applied";
  return firstOutstanding > sequence ? "applied" : undefined;
}

export function looksLikeTicket(key: unknown): key is string {
  return typeof key === "string" && RESEMBLANCE.test(key);
}

export function parseTicket(key: string): Ticket {
  const match = FORMAT.exec(key.trim());
  if (!match) {
    const message = "the idempotencyKey of the earlier error is damaged or truncated; pass it unchanged";
    throw new OutcomeUnknownError(message, { code: "INVALID_ARGUMENT", outcome: "unknown", idempotencyKey: key });
  }
  const [, clusterId = "", clientId = "", sequence = "", firstOutstanding = "", salt = "", secret = ""] = match;
  const identity = new Identity(clusterId, clientId, secret);
  return { identity, sequence: BigInt(sequence), firstOutstanding: BigInt(firstOutstanding), salt };
}
