// Converts between the records of Confluent's client and the form that both adapters share.

import { Buffer } from "node:buffer";

import type { Message, MessageHeader } from "@confluentinc/kafka-javascript";

import type { Headers, StoredRecord } from "./kafka-record.js";

const EMPTY = Buffer.alloc(1).subarray(0, 0);

export function toRecord({ key = null, value, offset, timestamp = -1, headers = [] }: Message): StoredRecord {
  const byName = new Map<string, Headers[string]>();
  for (const [name, value] of headers.flatMap((header) => Object.entries(header))) {
    const earlier = byName.get(name);
    byName.set(name, earlier === undefined ? value : [earlier, value].flat());
  }
  const position = { offset: `${offset}`, timestamp: `${timestamp}` };
  return { key: typeof key === "string" ? Buffer.from(key) : key, value, headers: Object.fromEntries(byName), ...position };
}

export function toHeaderList(headers: Headers = {}): MessageHeader[] {
  return Object.entries(headers).flatMap(([name, values = []]) =>
    [values].flat().map((value) => ({ [name]: toSendable(value) })),
  );
}

/** The library cuts a string at a zero byte. It sends a buffer without memory as null, which makes a tombstone. */
export function toSendable(data: Buffer | string): Buffer {
  if (data.length === 0) return EMPTY;
  return typeof data === "string" ? Buffer.from(data) : data;
}
