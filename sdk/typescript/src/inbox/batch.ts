// Sends the messages of `processBatch` in as few requests as possible.

import { Buffer } from "node:buffer";

import { type Data, percentEncode } from "../core/bytes.js";
import { type Action, KvonceError } from "../core/errors.js";
import { asObject, type JsonObject, parseObject, readInteger, readObjects } from "../core/json.js";
import { FailureLog, problemFailure } from "../store/failure.js";
import type { ProcessOptions } from "../store/options.js";
import type { Limits, Reply } from "../store/request.js";
import type { Transport } from "../store/transport.js";
import type { MessageTxn } from "../store/txn.js";
import { type InboxMessage, readReceipt } from "./message.js";
import type { Receipt } from "./result.js";

/** One message for `processBatch`. The fields are the arguments of `process`. */
export interface BatchItem extends Pick<ProcessOptions, "body" | "fingerprint"> {
  key: Data;
  txn: MessageTxn;
}

/** What `process` would return or throw for a message, and what to do with its delivery. */
export type BatchResult =
  | { action: "ack"; receipt: Receipt<null>; error?: undefined }
  | { action: Action; receipt?: undefined; error: KvonceError };

/** A valid item. */
interface Prepared {
  message: InboxMessage;
  txn: JsonObject;
}

type Entry = Prepared & { index: number; encoded: string };

const MAX_MESSAGES = 1000;
/**
 * A node that rejects a request unread discards at most 256 KiB of it. Beyond that it closes the
 * connection, and the rejection could look like an outage.
 */
const MAX_BYTES = 250 << 10;

/** One call of `processBatch`. */
export class Batch {
  readonly #transport: Transport;
  readonly #path: string;
  readonly #limits: Limits;
  readonly #results: BatchResult[] = [];
  /** An error that every further request would repeat. */
  #haltedBy: KvonceError | undefined;

  constructor(transport: Transport, consumer: Uint8Array, limits: Limits) {
    this.#transport = transport;
    this.#path = `/v1/inbox/process-batch/${percentEncode(consumer)}`;
    this.#limits = limits;
  }

  /** `prepare` throws for an invalid item. */
  async run(items: readonly BatchItem[], prepare: (item: BatchItem) => Prepared): Promise<BatchResult[]> {
    const entries: Entry[] = [];
    for (const [index, item] of items.entries()) {
      try {
        const { message, txn } = prepare(item);
        entries.push({ index, message, txn, encoded: message.encodeForBatch(txn) });
      } catch (error) {
        this.#results[index] = failed(error);
      }
    }
    for (const part of split(entries)) await this.#send(part, new FailureLog("process", undefined));
    return this.#results;
  }

  /** Sends the entries together, and then resends those that the cluster did not run. */
  async #send(entries: Entry[], failures: FailureLog): Promise<void> {
    const batched = entries.length > 1 && !this.#haltedBy ? await this.#sendTogether(entries, failures) : [];
    // If the response was full, the rest goes in two smaller batches. If nothing ran, all go singly.
    const end = batched.map(Boolean).lastIndexOf(true) + 1 || entries.length;
    for (const [i, entry] of entries.slice(0, end).entries()) {
      this.#results[entry.index] = batched[i] ?? (await this.#sendSingly(entry, failures.fork()));
    }
    if (end < entries.length) {
      const middle = Math.floor((end + entries.length) / 2);
      await this.#send(entries.slice(end, middle), failures.fork());
      await this.#send(entries.slice(middle), failures.fork());
    }
  }

  async #sendTogether(entries: Entry[], failures: FailureLog): Promise<(BatchResult | undefined)[]> {
    const body = `{"messages":[${entries.map((entry) => entry.encoded).join(",")}]}`;
    const decode = (reply: Reply) => {
      const results = readObjects(parseObject(reply.body), "results");
      if (results.length !== entries.length) throw new TypeError("expected one result for each message");
      return results.map((json) => readResult(json, failures.fork()));
    };
    try {
      const request = { kind: "process", method: "POST", path: this.#path, body, decode } as const;
      return await this.#transport.send(request, this.#limits, failures);
    } catch (error) {
      const result = this.#noteFailure(error, failures);
      return this.#haltedBy ? entries.map(() => result) : [];
    }
  }

  async #sendSingly({ message, txn }: Entry, failures: FailureLog): Promise<BatchResult> {
    if (this.#haltedBy) return failed(failures.notSent(this.#haltedBy));
    try {
      return { action: "ack", receipt: await message.process(txn, this.#limits, failures) };
    } catch (error) {
      return this.#noteFailure(error, failures);
    }
  }

  #noteFailure(error: unknown, failures: FailureLog): BatchResult {
    const result = failed(error);
    // The status 413 can come from a proxy, which would pass a smaller request.
    const rejected = failures.wasRejected || result.error.status === 413;
    if (!rejected || result.error.code === "UNAUTHENTICATED") this.#haltedBy = result.error;
    return result;
  }
}

function* split(entries: Entry[]): Generator<Entry[]> {
  let part: Entry[] = [];
  let size = 0;
  for (const entry of entries) {
    const bytes = Buffer.byteLength(entry.encoded);
    if (part.length === MAX_MESSAGES || size + bytes > MAX_BYTES) {
      yield part;
      [part, size] = [[], 0];
    }
    part.push(entry);
    size += bytes;
  }
  yield part;
}

/** Returns undefined for a message that the cluster did not run. Throws if the result is malformed. */
function readResult(json: JsonObject, failures: FailureLog): BatchResult | undefined {
  if (json.error !== undefined) {
    const problem = asObject(json.error);
    const failure = problemFailure(problem, Number(readInteger(problem, "status")));
    if (!failure) throw new TypeError("error is not a problem");
    failures.add("", failure);
    return failure.code === "NOT_RUN" ? undefined : failed(failures.rejected(failure));
  }
  try {
    return { action: "ack", receipt: readReceipt(json) };
  } catch (error) {
    return failed(error);
  }
}

function failed(error: unknown): { action: Action; error: KvonceError } {
  if (!(error instanceof KvonceError)) throw error;
  return { action: error.action, error };
}
