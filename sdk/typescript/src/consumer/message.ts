// What a consumer receives, and what it decides.

import { Buffer } from "node:buffer";

import { type Data, toBytes } from "../core/bytes.js";
import { KvonceError } from "../core/errors.js";
import { reasonFor } from "../inbox/grant.js";

export const CONSUMER_HEADER = "kvonce-consumer";
export const REASON_HEADER = "kvonce-reason";
export const CODE_HEADER = "kvonce-code";
export const TIMESTAMP_HEADER = "kvonce-timestamp";

const MAX_HEADER_BYTES = 512;

export type Labels = Record<string, string>;

export interface BrokerMessageInit extends Partial<Omit<BrokerMessage, "body" | "json">> {
  body: Data;
}

/** A message as the key function and the handler see it, also in a replay. */
export class BrokerMessage {
  /** The content. It is empty for a Kafka tombstone. */
  readonly body: Buffer;
  /** The headers as text. */
  readonly headers: Record<string, string | undefined> = {};
  /** Kafka's topic, or RabbitMQ's routing key. */
  readonly topic: string = "";
  /** RabbitMQ's `messageId`. */
  readonly id: string | undefined;
  /** The key of a Kafka record, which usually identifies an entity and not a message. */
  readonly recordKey: Buffer | undefined;
  readonly partition: number | undefined;
  readonly offset: string | undefined;
  readonly timestamp: Date | undefined;
  readonly exchange: string = "";
  /** RabbitMQ's properties, or Kafka's `headers` as bytes, as the library provides them. */
  readonly properties: Record<string, unknown> = {};

  constructor(init: BrokerMessageInit) {
    Object.assign(this, init);
    this.body = Buffer.isBuffer(init.body) ? init.body : Buffer.from(toBytes("body", init.body));
  }

  /** Parses the body. */
  // eslint-disable-next-line @typescript-eslint/no-explicit-any -- as for JSON.parse
  json(): any {
    return JSON.parse(new TextDecoder().decode(this.body)); // The decoder removes a byte order mark.
  }
}

/** The result of one attempt. Acknowledge the message unless `retry` or `needsDeadLetter` is set. */
export interface Decision {
  /** What happened. Only `failed` counts toward the attempt limit. */
  readonly status: "applied" | "duplicate" | "stale" | "failed" | "waiting" | "dead_letter";
  /** Whether to attempt the message again after `delayMs`. */
  readonly retry: boolean;
  readonly delayMs: number;
  /** Whether to copy the message to the dead-letter target, and acknowledge it once that is confirmed. */
  readonly needsDeadLetter: boolean;
  /** The headers to add to a dead letter. */
  readonly headers: Labels;
  /** The cause, unless the message was applied or is a duplicate. */
  readonly error: unknown;
  /** The code of the error, if it is a KvonceError. */
  readonly code: string;
  /** The message's key, for logs. */
  readonly key: string;
}

export function decide(consumer: string, status: Decision["status"], error: unknown, key = "", delayMs = 0): Decision {
  const needsDeadLetter = status === "dead_letter";
  const code = error instanceof KvonceError ? error.code : "";
  const headers: Labels = {};
  if (needsDeadLetter) {
    headers[CONSUMER_HEADER] = headerValue(consumer);
    headers[REASON_HEADER] = headerValue(describe(error));
    if (code) headers[CODE_HEADER] = code;
  }
  const retry = status === "failed" || status === "waiting";
  return { status, retry, delayMs, needsDeadLetter, headers, error, code, key };
}

export function describe(error: unknown): string {
  if (error instanceof AggregateError && !error.message) return describe(error.errors[0]); // one for each address
  const cause = error instanceof Error && !(error instanceof KvonceError) && error.cause;
  const text = reasonFor(error) || "unspecified error";
  return cause instanceof Error && !text.includes(cause.message) ? `${text}: ${reasonFor(cause)}` : text;
}

/** Returns one line of printable text, as Go's adapters do. */
export function headerValue(text: string): string {
  const buffer = Buffer.alloc(MAX_HEADER_BYTES);
  const line = text.slice(0, MAX_HEADER_BYTES).replace(/[\p{C}\p{Z}]/gu, " ");
  return buffer.toString("utf8", 0, buffer.write(line)).trim() || "-";
}

export function textHeaders(headers: object | undefined): Labels {
  const text = (value: unknown): string => {
    if (Array.isArray(value)) return text(value.at(-1));
    if (value === null || value === undefined) return "";
    return Buffer.isBuffer(value) || typeof value === "string" ? value.toString() : JSON.stringify(value);
  };
  return Object.fromEntries(Object.entries(headers ?? {}).map(([name, value]) => [name, text(value)]));
}

export function pick<T>(fields: Record<string, T> | undefined, keep: (name: string) => boolean): Record<string, T> {
  return Object.fromEntries(Object.entries(fields ?? {}).filter(([name]) => keep(name)));
}
