// How long a lease to request.
//
// A lease counts from when its request was sent, so the wait in a busy cluster's queue uses it up. If
// the same lease were requested again, no function would start, and each retry would lengthen the queue.

import { KvonceError } from "../core/errors.js";
import type { Failure } from "../store/failure.js";
import type { Transport } from "../store/transport.js";

/** Lets a grant arrive before its first renewal is due, at a third of its lease. */
const DELAYS_PER_LEASE = 4;
const MAX_LENGTHENED_MS = 45_000;

/** The options of a message that bound its lease. */
interface Terms {
  leaseMs: number | undefined;
  spanMs: number | undefined;
}

/** Calls `send` with the lease, and again if the cluster's limit requires a shorter one. */
export async function withLease<T>(
  transport: Transport,
  { leaseMs, spanMs }: Terms,
  send: (leaseMs: number | undefined) => Promise<T>,
): Promise<T> {
  if (leaseMs === undefined) return send(undefined); // the cluster's default
  const chosenMs = choose(transport, leaseMs, spanMs);
  try {
    return await send(chosenMs);
  } catch (error) {
    const shorterMs = choose(transport, leaseMs, spanMs);
    if (!(error instanceof KvonceError) || error.code !== "INVALID_COMMAND" || shorterMs >= chosenMs) throw error;
    return send(shorterMs);
  }
}

/** Notes inbox_lease_max_ms if the request has exceeded it. */
export function noteLeaseLimit(transport: Transport, failure: Failure): Failure {
  const { code, message, limit } = failure;
  if (code === "INVALID_COMMAND" && message.includes("lease_ms") && limit) transport.leaseLimitMs.note(limit);
  return failure;
}

function choose(transport: Transport, ownMs: number, spanMs: number | undefined): number {
  const wantedMs = DELAYS_PER_LEASE * transport.writeDelayMs.get(0);
  const clusterLimitMs = transport.leaseLimitMs.get(Infinity);
  // A lease must fit in the idempotency window, of which the allowed clock skew takes at most half.
  const windowLimitMs = spanMs ? spanMs / 2 : Infinity;
  return Math.max(ownMs, Math.floor(Math.min(wantedMs, MAX_LENGTHENED_MS, clusterLimitMs, windowLimitMs)));
}
