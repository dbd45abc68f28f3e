// Repeats a default write with its ticket. A repeat never falls back to an idempotency key, which
// would run a write again that had been declined, and it acknowledges nothing, so it can be
// repeated.

import { errorFor, KvonceError, type Outcome } from "../core/errors.js";
import { type ClientWrite, DefaultRequest, unknowable, withKey, withoutResponse } from "./default-request.js";
import type { Limits } from "./request.js";
import { SequencedRequest } from "./sequenced-request.js";
import { formatTicket, recordedOutcome, type Ticket } from "./ticket.js";
import type { Transport } from "./transport.js";

const FORGOTTEN = "the write may have been applied, and no repeat can tell more";

const REASON_BY_CODE = new Map([
  ["WRONG_CLUSTER", FORGOTTEN],
  ["WRONG_SECRET", "the write may have been applied, and only its own user can repeat it"],
  ["UNKNOWN_CLIENT", FORGOTTEN],
  ["STALE_SEQUENCE", FORGOTTEN],
  ["SEQUENCE_REUSED", "the arguments differ from those of the first call, which may have been applied"],
]);

export async function repeatWrite<T>(
  transport: Transport,
  write: ClientWrite<T>,
  ticket: Ticket,
  limits: Limits,
): Promise<T> {
  const request = new DefaultRequest(new SequencedRequest(ticket.identity, ticket.salt, () => ticket));
  const outcome = recordedOutcome(ticket);
  const result = outcome ? responseGone(outcome) : await request.send(transport, write, limits);
  if (result instanceof KvonceError) throw repeatError(result, write, formatTicket(ticket));
  return result.value;
}

function responseGone(outcome: Outcome): KvonceError {
  return errorFor("the write's response is no longer stored", { code: "ANSWER_GONE", outcome });
}

function repeatError(error: KvonceError, write: ClientWrite<unknown>, ticket: string): KvonceError {
  const reason = REASON_BY_CODE.get(error.code);
  if (reason !== undefined) return unknowable(error, reason, ticket);
  if (error.outcome === "applied") return withoutResponse(error, write, ticket);
  return withKey(error, error.outcome, ticket);
}
