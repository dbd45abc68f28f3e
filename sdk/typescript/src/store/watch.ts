// Follows GET /v1/watch across connections and nodes. A watch takes no slot of the ordinary calls.

import { parseObject, readBoolean, readInteger, readObjects } from "../core/json.js";
import { atTime, onAbort } from "../core/timing.js";
import type { Access } from "./access.js";
import { type Failure, networkFailure, noResponse, responseFailure } from "./failure.js";
import type { Limits } from "./request.js";
import { sizeFailure } from "./request-size.js";
import { EventParser, type ServerEvent } from "./sse.js";
import { type ConsistentListing, type WatchBatch, WatchEvent } from "./watch-events.js";
import { WatchNodes } from "./watch-nodes.js";
import type { WatchPlan } from "./watch-options.js";

const EVENT_STREAM = "text/event-stream";

export class Watch {
  readonly #access: Access;
  readonly #plan: WatchPlan;
  readonly #signal: AbortSignal | undefined;
  readonly #nodes: WatchNodes;
  #start: string;
  #lastId: string | undefined;
  #newListing = false;
  /** The token of the current connection. */
  #token: string | undefined;

  constructor(access: Access, plan: WatchPlan, limits: Limits) {
    this.#access = access;
    this.#plan = plan;
    this.#signal = limits.signal;
    this.#nodes = new WatchNodes(access, limits);
    this.#start = plan.start;
  }

  async *batches(): AsyncGenerator<WatchBatch, never> {
    for (;;) {
      this.#resetIfHistoryIsLost();
      const { endpoint, patienceMs } = await this.#nodes.choose();
      const failure = yield* this.#connect(endpoint, Math.min(patienceMs, this.#plan.silenceMs));
      this.#nodes.checkSignal();
      const rotated = failure.status === 401 && this.#token !== this.#access.token();
      this.#nodes.failed(endpoint, rotated ? { ...failure, retry: "anywhere" } : failure);
    }
  }

  /** Collects a listing. One that is interrupted starts again, at a newer revision. */
  async listing(): Promise<ConsistentListing> {
    const listing: ConsistentListing = { entries: [], revision: 0n };
    for await (const { events, revision, reset, more } of this.batches()) {
      if (reset) listing.entries = [];
      for (const { entry } of events) if (entry) listing.entries.push(entry);
      listing.revision = revision;
      if (!more) break;
    }
    return listing;
  }

  #resetIfHistoryIsLost(): void {
    const error = this.#nodes.lostHistory();
    if (!error) return;
    if (!this.#plan.reset) throw error;
    this.#lastId = undefined;
    this.#start = "&list";
    this.#nodes.forgetHistory();
  }

  /** Yields the batches of one connection, and returns why it ended. */
  async *#connect(endpoint: string, patienceMs: number): AsyncGenerator<WatchBatch, Failure> {
    const oversized = sizeFailure(this.#plan.path);
    if (oversized) return oversized;
    const connection = new AbortController();
    const stopListening = onAbort(this.#signal, () => {
      connection.abort();
    });
    try {
      const response = await within(patienceMs, connection, this.#request(endpoint, connection.signal));
      if (response.status === 200 && response.body && response.headers.get("Content-Type")?.startsWith(EVENT_STREAM)) {
        return yield* this.#read(endpoint, response.body, connection);
      }
      return responseFailure(endpoint, response, await within(patienceMs, connection, response.text()));
    } catch (error) {
      return connection.signal.aborted ? noResponse(endpoint) : networkFailure(endpoint, error);
    } finally {
      stopListening();
      connection.abort();
    }
  }

  #request(endpoint: string, signal: AbortSignal): Promise<Response> {
    const headers: Record<string, string> = { Accept: EVENT_STREAM };
    this.#token = this.#access.token();
    if (this.#token !== undefined) headers.Authorization = `Bearer ${this.#token}`;
    if (this.#lastId !== undefined) headers["Last-Event-ID"] = this.#lastId;
    return this.#access.fetch(endpoint + this.#plan.path + this.#start, { headers, redirect: "manual", signal });
  }

  async *#read(
    endpoint: string,
    body: ReadableStream<Uint8Array>,
    connection: AbortController,
  ): AsyncGenerator<WatchBatch, Failure> {
    const reader = body.getReader();
    const parser = new EventParser();
    for (;;) {
      const { done, value } = await within(this.#plan.silenceMs, connection, reader.read());
      if (done) return networkFailure(endpoint, new Error("the stream ended"));
      for (const event of parser.feed(value)) {
        if (event.name === "failure") return failureOf(endpoint, event);
        const batch = this.#accept(event);
        if (batch && (batch.events.length > 0 || batch.listing || this.#plan.progress)) yield batch;
        connection.signal.throwIfAborted();
      }
    }
  }

  #accept(event: ServerEvent): WatchBatch | undefined {
    const batch = decodeBatch(event, this.#newListing);
    if (event.name === "reset" || batch) this.#newListing = event.name === "reset";
    this.#lastId = event.id ?? this.#lastId;
    if (this.#plan.follow) this.#nodes.deadline = Infinity;
    // A node can accept a watch and fail right away, so its first event does not count.
    if (event.name !== "start" && event.name !== "reset") this.#nodes.worked();
    return batch;
  }
}

/** Aborts the connection unless the promise settles in time. */
async function within<T>(ms: number, connection: AbortController, promise: Promise<T>): Promise<T> {
  const clearTimer = atTime(performance.now() + ms, () => {
    connection.abort();
  });
  try {
    return await promise;
  } finally {
    clearTimer();
  }
}

function decodeBatch({ name, data }: ServerEvent, newListing: boolean): WatchBatch | undefined {
  if (!["start", "heartbeat", "listing", "changes"].includes(name)) return undefined;
  const json = parseObject(data);
  const listing = name === "listing";
  return {
    events: listing || name === "changes" ? readObjects(json, "events").map((event) => new WatchEvent(event)) : [],
    revision: readInteger(json, "revision"),
    reset: listing && newListing,
    listing,
    more: listing && readBoolean(json, "more"),
  };
}

function failureOf(endpoint: string, { data }: ServerEvent): Failure {
  const status = Number(readInteger(parseObject(data), "status"));
  return responseFailure(endpoint, new Response(null, { status }), data);
}
