// The inbox routes of the HTTP API, for one message.

import { Buffer } from "node:buffer";
import { createHash } from "node:crypto";

import { bytesField, percentEncode, readBytes } from "../core/bytes.js";
import { OutcomeUnknownError } from "../core/errors.js";
import { asObject, type JsonObject, parseObject, readInteger, readString, stringify } from "../core/json.js";
import type { Failure, FailureLog } from "../store/failure.js";
import type { Limits, Reply } from "../store/request.js";
import type { Transport } from "../store/transport.js";
import { decodeTxnResult, type TxnResult } from "../store/txn.js";
import { noteLeaseLimit, withLease } from "./lease-length.js";
import type { Receipt } from "./result.js";

export interface Grant {
  status: "granted";
  fence: bigint;
  attempts: number;
  failures: number;
  crashes: number;
  maybeSent: boolean;
  /** Empty unless the message has an external side effect. */
  downstreamKey: string;
  leaseMs: number;
  /**
   * The end of the lease on the performance.now() clock. It counts from when the request was sent,
   * so the lease never ends in the cluster before it ends here.
   */
  expiresAt: number;
}

export interface Completed {
  status: "completed";
  /** Undefined if the result has expired. */
  result: Uint8Array | undefined;
  duplicate: boolean;
  /** Whether an operator supplied the result. */
  resolved?: boolean;
  txn: TxnResult | undefined;
}

/** A message as `begin` describes it. */
export interface Delivery {
  consumer: Uint8Array;
  key: Uint8Array;
  /** The key as warnings show it. */
  label: Uint8Array;
  body: Uint8Array | undefined;
  fingerprint: Uint8Array | undefined;
  leaseMs: number | undefined;
  /** The downstream system's idempotency window, or undefined if the work is safe to rerun. */
  spanMs: number | undefined;
  /** Whether the process runs no other function. */
  alone?: boolean;
}

/** A fingerprint that is already hashed. */
export class Digest extends Uint8Array {}

/** A message key that contains a secret. Warnings show its label instead. */
export class PrivateKey extends Uint8Array {
  constructor(
    key: Uint8Array,
    readonly label: Uint8Array,
  ) {
    super(key);
  }
}

type Decision = Grant | Completed | { status: "other"; name: string };

const MAX_REASON_BYTES = 1024;
/** A larger body would not fit in a request with the default max_request_bytes. */
const MAX_BODY_BYTES = 1 << 20;

export class InboxMessage {
  readonly delivery: Delivery;
  readonly #transport: Transport;

  constructor(transport: Transport, delivery: Delivery) {
    this.#transport = transport;
    this.delivery = delivery;
  }

  async process(txn: JsonObject, limits: Limits, failures?: FailureLog): Promise<Receipt<null>> {
    return receiptOf(await this.#call("process", { ...contentFields(this.delivery), ...txn }, limits, false, failures));
  }

  encodeForBatch(txn: JsonObject): string {
    return stringify({ ...bytesField("key", this.delivery.key), ...contentFields(this.delivery), ...txn });
  }

  /** Repeating the call with the same owner returns the same grant, while its lease lasts. */
  begin(owner: string, limits: Limits, { urgent = false } = {}): Promise<Grant | Completed> {
    return withLease(this.#transport, this.delivery, (leaseMs) => this.#begin(owner, leaseMs, limits, urgent));
  }

  async #begin(owner: string, leaseMs: number | undefined, limits: Limits, urgent: boolean): Promise<Grant | Completed> {
    const { spanMs, alone } = this.delivery;
    const request = {
      owner,
      lease_ms: leaseMs,
      ...(spanMs !== undefined && { external: true, span_ms: spanMs }),
      ...(alone && { alone }),
      ...contentFields(this.delivery),
    };
    // If a response is lost, the retry must arrive before the lease expires.
    const patienceMs = leaseMs === undefined ? undefined : leaseMs / 3;
    return expectKnown(await this.#call("begin", request, { ...limits, patienceMs }, urgent));
  }

  async extend(fence: bigint, limits: Limits): Promise<Grant | Completed> {
    const send = (leaseMs: number | undefined) => this.#call("extend", { fence, lease_ms: leaseMs }, limits);
    return expectKnown(await withLease(this.#transport, this.delivery, send));
  }

  async complete(fence: bigint, result: Uint8Array | undefined, txn: JsonObject, limits: Limits): Promise<Completed> {
    const request = { fence, ...(result && bytesField("result", result)), ...txn };
    return expectCompleted(await this.#call("complete", request, limits));
  }

  /** Ends a grant. A reason counts as a failure of the message. */
  async abandon(fence: bigint, notSent: boolean, reason: string | undefined, limits: Limits): Promise<void> {
    await this.#call("abandon", { fence, not_sent: notSent, reason: reason && truncate(reason) }, limits);
  }

  /** Ends a grant whose request may have been sent, and keeps the idempotency window open. */
  async release(fence: bigint, reason: string | undefined, limits: Limits): Promise<void> {
    await this.#call("release", { fence, reason: reason && truncate(reason) }, limits);
  }

  /** Ends a grant that had no side effect, and reports whether the message was dead-lettered. */
  async giveUp(fence: bigint, reason: string, limits: Limits): Promise<boolean> {
    const request = { fence, not_sent: true, give_up: true, reason: truncate(reason), ...bodyField(this.delivery) };
    const decision = await this.#call("abandon", request, limits);
    return decision.status === "other" && decision.name === "dead";
  }

  /** Deletes the dead letter that has the delivery's fingerprint. */
  async discard(limits: Limits): Promise<void> {
    await this.#call("discard", contentFields(this.delivery), limits, false);
  }

  /** Derives the key that the cluster returns only for messages with an external side effect. */
  downstreamKey(): string {
    const hash = createHash("sha256").update("kvonce downstream 1\0\0");
    for (const part of [this.delivery.consumer, this.delivery.key]) hash.update(uvarint(part.length)).update(part);
    return "kvonce-" + hash.digest("hex").slice(0, 32);
  }

  #call(name: string, body: JsonObject, limits: Limits, urgent = true, failures?: FailureLog): Promise<Decision> {
    const { consumer, key } = this.delivery;
    const path = `/v1/inbox/${name}/${percentEncode(consumer)}/${percentEncode(key)}`;
    const kind = name === "process" ? "process" : "inbox";
    const review = (failure: Failure) => noteLeaseLimit(this.#transport, failure);
    return this.#transport.send(
      { kind, method: "POST", path, body: stringify(body), urgent, review, decode: decodeDecision },
      limits,
      failures,
    );
  }
}

/**
 * The cluster's default fingerprint is also the SHA-256 of the body, so a large body can be
 * omitted.
 */
function contentFields(delivery: Delivery): JsonObject {
  const sent = bodyField(delivery);
  const hashed = delivery.fingerprint ?? (sent ? undefined : delivery.body);
  const digest = !hashed || hashed instanceof Digest ? hashed : createHash("sha256").update(hashed).digest();
  return { ...sent, ...(digest && { fingerprint: Buffer.from(digest).toString("hex") }) };
}

function bodyField({ body }: Delivery): JsonObject | undefined {
  return body && body.length <= MAX_BODY_BYTES ? bytesField("body", body) : undefined;
}

/** Reads a successful result of a batch. */
export function readReceipt(json: JsonObject): Receipt<null> {
  return receiptOf(readDecision(json, 0));
}

function receiptOf(decision: Decision): Receipt<null> {
  const { duplicate, txn } = expectCompleted(decision);
  return { result: null, replayed: duplicate, txn };
}

function decodeDecision({ body, sentAt }: Reply): Decision {
  return readDecision(parseObject(body), sentAt);
}

function readDecision(json: JsonObject, sentAt: number): Decision {
  const status = readString(json, "status");
  switch (status) {
    case "granted":
      return decodeGrant(json, sentAt);
    case "processed":
    case "duplicate": {
      const txn = readTxn(json);
      const result = readBytes(json, "result");
      return { status: "completed", result, duplicate: status === "duplicate", resolved: json.resolved === true, txn };
    }
    case "duplicate_result_gone":
      return { status: "completed", result: undefined, duplicate: true, txn: readTxn(json) };
    default:
      return { status: "other", name: status };
  }
}

function readTxn(json: JsonObject): TxnResult | undefined {
  return json.txn === undefined ? undefined : decodeTxnResult(undefined, asObject(json.txn));
}

function decodeGrant(json: JsonObject, sentAt: number): Grant {
  const leaseMs = Number(readInteger(json, "lease_ms"));
  return {
    status: "granted",
    fence: readInteger(json, "fence"),
    attempts: Number(readInteger(json, "attempts")),
    failures: Number(json.failures ?? 0),
    crashes: Number(json.crashes ?? 0),
    maybeSent: json.maybe_sent === true,
    downstreamKey: readString(json, "downstream_key"),
    leaseMs,
    expiresAt: sentAt + leaseMs,
  };
}

function expectKnown(decision: Decision): Grant | Completed {
  if (decision.status === "other") throw unknownStatus(decision.name);
  return decision;
}

function expectCompleted(decision: Decision): Completed {
  const known = expectKnown(decision);
  if (known.status !== "completed") throw unknownStatus(known.status);
  return known;
}

function unknownStatus(status: string): OutcomeUnknownError {
  const message = `the cluster responded with the unexpected message status "${status}"; upgrade this client`;
  return new OutcomeUnknownError(message, { code: "UNKNOWN_STATUS", outcome: "unknown" });
}

/** Cuts at a character boundary, and replaces lone surrogates. */
function truncate(reason: string): string {
  const buffer = Buffer.alloc(MAX_REASON_BYTES);
  return buffer.toString("utf8", 0, buffer.write(reason));
}

export function uvarint(n: number): Uint8Array {
  return n < 0x80 ? Uint8Array.of(n) : Uint8Array.of((n & 0x7f) | 0x80, ...uvarint(n >>> 7));
}
