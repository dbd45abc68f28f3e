// Reads the IDs of topics. They need version 10 of Kafka's Metadata request, which KafkaJS lacks.

import { Buffer } from "node:buffer";

const METADATA = { apiName: "Metadata", apiKey: 3, apiVersion: 10 };
const ID_BYTES = 16;

/** The ID of every topic on a broker that accepts the request, but has no IDs. */
export const NO_ID = "00".repeat(ID_BYTES);

/** The internals of a connected KafkaJS broker. */
export interface Connection {
  versions: Record<number, { maxVersion: number } | undefined>;
  connectionPool: { send(exchange: unknown): Promise<unknown> };
  disconnect(): Promise<void>;
}

export function hasTopicIds(broker: Connection): boolean {
  return (broker.versions[METADATA.apiKey]?.maxVersion ?? 0) >= METADATA.apiVersion;
}

/** Returns the IDs by name. It omits a topic that is missing or hidden, and does not create it. */
export async function topicIds(broker: Connection, topics: string[]): Promise<Map<string, string>> {
  const buffer = encodeRequest(topics);
  const request = { ...METADATA, encode: () => ({ buf: buffer, buffer }) };
  const response = { decode: decodeResponse, parse: (ids: unknown) => ids };
  try {
    return (await broker.connectionPool.send({ request, response })) as Map<string, string>;
  } catch (error) {
    // KafkaJS forgets such a broker, so nothing else would close its second connection.
    if (error instanceof Error && error.name === "KafkaJSConnectionClosedError") await broker.disconnect();
    throw error;
  }
}

function encodeRequest(topics: string[]): Buffer {
  const [noTags, noId, flagsOff] = [Buffer.of(0), Buffer.alloc(ID_BYTES), Buffer.of(0, 0, 0)];
  const names = topics.flatMap((name) => [noId, varint(Buffer.byteLength(name) + 1), Buffer.from(name), noTags]);
  // The first tags belong to the header, which KafkaJS writes in an older version.
  return Buffer.concat([noTags, varint(topics.length + 1), ...names, flagsOff, noTags]);
}

function varint(n: number): Buffer {
  return n < 0x80 ? Buffer.of(n) : Buffer.of((n & 0x7f) | 0x80, ...varint(n >>> 7));
}

function decodeResponse(bytes: Buffer): Map<string, string> {
  const [input, ids] = [new Input(bytes), new Map<string, string>()];
  input.skipTags(); // of the header
  input.take(4); // throttle time
  input.eachStruct(() => [input.take(4), input.string(), input.take(4), input.string()]); // brokers
  input.string(); // cluster ID
  input.take(4); // controller
  input.eachStruct(() => {
    const [errorCode, name, id] = [input.take(2).readInt16BE(), input.string(), input.take(ID_BYTES).toString("hex")];
    if (errorCode === 0) ids.set(name, id);
    input.take(1); // whether it is internal
    input.eachStruct(() => {
      input.take(14); // the partition's error code, number, leader and epoch
      for (let lists = 0; lists < 3; lists++) input.take(4 * input.length()); // all, in-sync and offline replicas
    });
    input.take(4); // authorized operations
  });
  return ids;
}

/** Reads the encoding of Kafka's flexible versions. */
class Input {
  #offset = 0;

  constructor(private readonly bytes: Buffer) {}

  take(size: number): Buffer {
    if (this.#offset + size > this.bytes.length) throw new Error("Kafka's metadata response is truncated");
    return this.bytes.subarray(this.#offset, (this.#offset += size));
  }

  /** Treats null as empty. */
  length(): number {
    return Math.max(this.#varint() - 1, 0);
  }

  string(): string {
    return this.take(this.length()).toString();
  }

  eachStruct(read: () => unknown): void {
    for (let left = this.length(); left > 0; left--) {
      read();
      this.skipTags();
    }
  }

  skipTags(): void {
    for (let left = this.#varint(); left > 0; left--) {
      this.#varint();
      this.take(this.#varint());
    }
  }

  #varint(): number {
    const byte = this.take(1).readUInt8();
    return byte < 0x80 ? byte : (byte & 0x7f) + 0x80 * this.#varint();
  }
}
