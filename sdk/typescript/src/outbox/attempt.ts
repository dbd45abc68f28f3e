// One call of the publisher.

import { GiveUp, messageOf } from "../core/errors.js";
import { settleBy, settleWithin } from "../core/timing.js";
import { typeName } from "../core/validate.js";
import { Nesting } from "../inbox/nesting.js";
import { hasObservable } from "../inbox/result.js";
import type { Publisher } from "./event.js";
import { type Row, toEvent } from "./rows.js";

/** How long an aborted publisher has to throw its own error, which may be `GiveUp`. */
const ABANDON_MS = 1000;

/** Describes one call of a publisher. */
export interface OutboxAttempt {
  /** 1 plus the event's recorded failures. An attempt that a crash interrupts is not counted. */
  readonly number: number;
  /** The time since the event was added, by the database's clock. */
  readonly ageMs: number;
}

export interface Failure {
  row: Row;
  error: string;
  /** Whether the publisher has given up. */
  parked: boolean;
}

const attempts = new WeakMap<AbortSignal, OutboxAttempt>();
const warnedTypes = new Set<string>();

/** Takes the signal that a relay passed to a publisher. For any other signal, both fields are 0. */
export function attemptOf(signal: AbortSignal): OutboxAttempt {
  return attempts.get(signal) ?? { number: 0, ageMs: 0 };
}

/** Returns nothing if the event is confirmed. It returns shortly after the timeout, even if the publisher does not. */
export async function attempt(
  row: Row,
  publish: Publisher,
  timeoutMs: number,
  closed: AbortSignal,
): Promise<Failure | undefined> {
  const controller = new AbortController();
  const nesting = new Nesting();
  const timeout = () =>
    `no confirmation within ${timeoutMs} ms; check that the destination is reachable, ` +
    "and that it has a stream or queue for this topic";
  attempts.set(controller.signal, { number: Number(row.failures) + 1, ageMs: performance.now() - row.addedAt });
  try {
    const confirmed = Promise.resolve(publish(toEvent(row), controller.signal)).then(checkConfirmed);
    if (await settleWithin(confirmed, timeoutMs, closed)) return undefined;
    controller.abort();
    // Resolving is no confirmation any more, because the abort may have caused it.
    await settleBy(confirmed, performance.now() + ABANDON_MS, closed);
    return { row, error: timeout(), parked: false };
  } catch (error) {
    const cause = error instanceof Error && error.cause ? `: ${messageOf(error.cause)}` : "";
    const text = (messageOf(error) + cause).replaceAll("\0", "") || "the publisher failed";
    const parked = error instanceof GiveUp && !nesting.isNested(error);
    return { row, error: (controller.signal.aborted ? `${timeout()}: ${text}` : text).slice(0, 1024), parked };
  }
}

/** A stream or an amqplib channel returns a boolean, which only describes its buffer. */
function checkConfirmed(result: unknown): true {
  // Each HTTP library has its own class of responses.
  const { ok, statusCode, status = statusCode } = (result ?? {}) as Record<string, unknown>;
  if (ok === false || (typeof status === "number" && status >= 300)) {
    throw new Error(`the response has status ${String(status)}`);
  }
  if (typeof result === "boolean") {
    throw new TypeError("the publisher returned a boolean; it must await a confirmation and return nothing, or throw");
  }
  if (hasObservable(result)) {
    throw new TypeError("the publisher returned an Observable; await its confirmation with lastValueFrom");
  }
  if (result !== undefined && result !== null && typeof status !== "number") warnOfResult(typeName(result));
  return true;
}

function warnOfResult(type: string): void {
  if (warnedTypes.has(type)) return;
  warnedTypes.add(type);
  const text =
    `the publisher returned a value of type ${type}, which the relay ignores, so the event is deleted; throw ` +
    "unless the destination has confirmed it and return nothing, or use KafkaPublisher or RabbitPublisher";
  process.emitWarning(text, "KvonceWarning");
}
