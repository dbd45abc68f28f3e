// Kafka's records and their dead letters. Both client libraries use these, so that a group can switch.

import { Buffer } from "node:buffer";

import { BrokerMessage, CODE_HEADER, CONSUMER_HEADER, type Labels, pick } from "../consumer/message.js";
import { REASON_HEADER, textHeaders, TIMESTAMP_HEADER } from "../consumer/message.js";
import type { Letter } from "../consumer/replay.js";
import type { Publisher } from "../outbox/event.js";
import { checkTopic, type SourceOptions } from "./kafka-options.js";

const ORIGIN = ["kvonce-topic", "kvonce-partition", "kvonce-offset", TIMESTAMP_HEADER];
/** A dead letter that is too large gets fewer of these, from the end. */
const LABELS = [CONSUMER_HEADER, ...ORIGIN, REASON_HEADER, CODE_HEADER];
const LABEL_COUNTS = [7, 5, 1, 0];

/** A repeated name has an array. */
export type Headers = Record<string, Buffer | string | (Buffer | string)[] | undefined>;

export interface Origin {
  topic: string;
  partition: number;
}

export interface NewRecord {
  key: Buffer | null;
  value: Buffer | null;
  headers?: Headers;
}

export interface StoredRecord extends NewRecord {
  offset: string;
  timestamp: string;
}

/** A record of the dead-letter topic. */
export interface Entry {
  record: StoredRecord;
  settle: (remove: boolean) => void;
}

export function toMessage(origin: Origin, record: StoredRecord): BrokerMessage {
  return new BrokerMessage({
    ...origin,
    body: record.value ?? "",
    headers: textHeaders(record.headers),
    recordKey: record.key ?? undefined,
    offset: record.offset,
    timestamp: timestampOf(record),
    properties: { headers: record.headers },
  });
}

export function eventRecord({ topic, key, orderKey = "", body, allHeaders }: Parameters<Publisher>[0]): NewRecord {
  checkTopic(topic);
  return { key: Buffer.from(orderKey || key), value: Buffer.from(body), headers: allHeaders };
}

/** Returns the dead letters to try for a record, from the largest to the smallest. */
export function letterChoices({ topic, partition }: Origin, record: StoredRecord, labels: Labels): NewRecord[] {
  const origin = [topic, `${partition}`, record.offset, (timestampOf(record) ?? new Date()).toISOString()];
  const values = { ...labels, ...Object.fromEntries(ORIGIN.map((name, i) => [name, origin[i]])) };
  return LABEL_COUNTS.map((count) => {
    const headers = { ...ownHeaders(record), ...pick(values, (name) => LABELS.slice(0, count).includes(name)) };
    return { key: record.key, value: record.value, headers };
  });
}

export function letterTooLarge(topic: string): Error {
  return new Error(`the record is too large; raise max.message.bytes of the topic "${topic}"`);
}

export async function* toLetters(entries: AsyncIterable<Entry>, options: SourceOptions): AsyncGenerator<Letter> {
  for await (const entry of entries) {
    if (options.skipTombstones && entry.record.value === null) entry.settle(true);
    else yield toLetter(entry, options.topics);
  }
}

function toLetter({ record, settle }: Entry, topics: string[]): Letter {
  const labels = textHeaders(pick(record.headers, (name) => LABELS.includes(name)));
  const [topic = "", partition = "", offset = "", time = ""] = ORIGIN.map((name) => labels[name]);
  const restore = (topic: string, partition: number, offset: string, time: number) =>
    toMessage({ topic, partition }, { ...record, headers: ownHeaders(record), offset, timestamp: `${time}` });
  const times = [Date.parse(time), Number(record.timestamp)];
  const hasOrigin = topic && /^\d+ \d+$/.test(`${partition} ${offset}`) && Number.isFinite(times[0]);
  const message = hasOrigin
    ? restore(topic, Number(partition), offset, Date.parse(time))
    : restore(topics[0] ?? "", -1, "-1", Number(record.timestamp));
  const variant = hasOrigin ? undefined : restore(topics.at(-1) ?? "", 0, "1", 1);
  return { message, variant, labels, times, isForeign: topic !== "" && !topics.includes(topic), settle };
}

/**
 * Returns the record's headers without kvonce's dead-letter labels, in a form that can be sent
 * again. Neither KafkaJS nor Confluent's client can encode a null value, so it becomes empty. For a
 * name such as "constructor", KafkaJS also decodes an inherited function, which is dropped.
 */
function ownHeaders(record: StoredRecord): Headers {
  const own = Object.entries(pick(record.headers, (name) => !LABELS.includes(name)));
  const encodable = (value: unknown): Buffer | Buffer[] => {
    if (Array.isArray(value)) return value.filter((each) => typeof each !== "function").flatMap(encodable);
    return Buffer.isBuffer(value) ? value : Buffer.of();
  };
  return Object.fromEntries(own.map(([name, value]) => [name, encodable(value)]));
}

function timestampOf(record: StoredRecord): Date | undefined {
  const date = new Date(Number(record.timestamp));
  return date.getTime() >= 0 ? date : undefined; // A producer can send any number.
}
