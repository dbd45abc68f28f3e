// Converts between the records of Confluent's client and the form that both adapters share.

import { Buffer } from "node:buffer";

import type { Message, MessageHeader } from "@confluentinc/kafka-javascript";

import type { Headers, StoredRecord } from "./kafka-record.js";

export function toRecord({ key = null, value, offset, timestamp = -1, headers = [] }: Message): StoredRecord {
  const byName = new Map<string, Headers[string]>();
  for (const [name, value] of headers.flatMap((header) => Object.entries(header))) {
    const earlier = byName.get(name);
    byName.set(name, earlier === undefined ? value : [earlier, value].flat());
  }
  const position = { offset: `${offset}`, timestamp: `${timestamp}` };
  return { key: key === null ? null : toBuffer(key), value, headers: Object.fromEntries(byName), ...position };
}

/** The library cuts a string at a zero byte, and can send an empty buffer as null. */
export function toHeaderList(headers: Headers = {}): MessageHeader[] {
  return Object.entries(headers).flatMap(([name, values = []]) =>
    [values].flat().map((value) => ({ [name]: value.length === 0 ? "" : toBuffer(value) })),
  );
}

function toBuffer(data: Buffer | string): Buffer {
  return typeof data === "string" ? Buffer.from(data) : data;
}
