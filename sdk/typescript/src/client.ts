import { type Data, percentEncode, toBytes, toKey } from "./core/bytes.js";
import { checkingKey, invalid, KvonceError } from "./core/errors.js";
import { type JsonObject, parseObject, readInteger, readObjects, readString, stringify } from "./core/json.js";
import {
  checkBoolean,
  checkDuration,
  checkDurationOrZero,
  checkEndpoints,
  checkFields,
  checkFunction,
  checkInt64,
  checkLease,
  checkSignal,
  checkUint64,
  optional,
} from "./core/validate.js";
import { Batch, type BatchItem, type BatchResult } from "./inbox/batch.js";
import { inFlight } from "./inbox/crashes.js";
import type { Policy } from "./inbox/grant.js";
import { requireIdentifying } from "./inbox/key-check.js";
import { type Delivery, Digest, InboxMessage, PrivateKey } from "./inbox/message.js";
import { type Attempt, OnceCall } from "./inbox/once.js";
import { PendingReports } from "./inbox/pending.js";
import { checkSerializer, type Receipt, type Serializer, type Stored } from "./inbox/result.js";
import type { Access } from "./store/access.js";
import { checkKeyOrTicket, ClientWrites } from "./store/client-writes.js";
import type { ClientWrite } from "./store/default-request.js";
import { Entry, KeyInfo } from "./store/entry.js";
import type {
  CallOptions,
  ClientOptions,
  IncrementOptions,
  ListOptions,
  OnceOptions,
  ProcessOptions,
  PutOptions,
  WriteOptions,
} from "./store/options.js";
import { proxyNote } from "./store/proxy.js";
import { type Limits, type Reply, VALUE_TYPE } from "./store/request.js";
import { scopeOf } from "./store/scope.js";
import { Session, type SessionOptions } from "./store/session.js";
import { tokenSource } from "./store/token.js";
import { Transport } from "./store/transport.js";
import {
  checkRefreshed,
  decodeTxnResult,
  encodeMessageTxn,
  encodeTxn,
  expecting,
  isEphemeral,
  type MessageTxn,
  type Txn,
  type TxnResult,
} from "./store/txn.js";
import { Watch } from "./store/watch.js";
import type { ConsistentListing, WatchBatch } from "./store/watch-events.js";
import {
  planWatch,
  RANGE_OPTIONS,
  type RangeOptions,
  WATCH_OPTIONS,
  type WatchOptions,
} from "./store/watch-options.js";

const DEFAULT_TIMEOUT_MS = 10_000;
/** Most reverse listings want only the last few keys, so their pages start small and grow. */
const REVERSE_GROWTH = 10;

const CALL_OPTIONS = ["timeoutMs", "signal"];
const WRITE_OPTIONS = [...CALL_OPTIONS, "idempotencyKey"];
const PROCESS_OPTIONS = [...CALL_OPTIONS, "body", "fingerprint"];
const LEASE_OPTIONS = ["leaseMs", "idempotencyWindowMs", "rerunnable", "waitMs"];
const ONCE_OPTIONS = [...PROCESS_OPTIONS, ...LEASE_OPTIONS, "maxAttempts", "maxCrashes", "shield", "serializer"];

const READ = { kind: "read", method: "GET" } as const;

type Serialized<T> = OnceOptions & { serializer: Serializer<T> };

/**
 * A client for a kvonce cluster. Share one across your program.
 *
 * Each write takes effect at most once, however often the client retries it. To that end, the first
 * write registers the process, for all its clients with the same endpoints and credentials.
 */
export class Client {
  readonly #access: Access;
  readonly #transport: Transport;
  readonly #writes: ClientWrites;
  readonly #timeoutMs: number;
  readonly #pending = new PendingReports();
  /** One entry for each registration, so that a session without any can be garbage collected. */
  readonly #registered = new Set<{ session: Session }>();
  #closed = false;

  constructor(options: ClientOptions) {
    checkFields("options", options, ["endpoints", "token", "tokenFile", "timeoutMs", "fetch"]);
    const { fetch: customFetch } = options;
    if (customFetch !== undefined) checkFunction("fetch", customFetch);
    this.#timeoutMs = optional("timeoutMs", options.timeoutMs, checkDuration) ?? DEFAULT_TIMEOUT_MS;
    const origins = checkEndpoints(options.endpoints);
    this.#access = {
      origins,
      token: tokenSource(origins, options),
      fetch: (url, init) => (customFetch ?? fetch)(url, init),
      proxyNote: customFetch ? "" : proxyNote(origins),
    };
    this.#transport = new Transport(this.#access);
    this.#writes = new ClientWrites(this.#transport, scopeOf(origins, options));
  }

  /**
   * Closes the sessions, rejects new calls, and waits up to the client's timeout for completions
   * that the cluster has not confirmed. Calls in progress can still finish.
   */
  async close(): Promise<void> {
    this.#closed = true;
    const sessions = [...this.#registered].map(({ session }) => session.close());
    await Promise.all([...sessions, this.#pending.close(this.#timeoutMs)]);
  }

  /**
   * Returns a session, for ephemeral keys and locks. It registers on first use, and again after it
   * has expired.
   */
  session(options: SessionOptions = {}): Session {
    const connection = {
      access: this.#access,
      transport: this.#transport,
      limits: this.#limits.bind(this),
      closingLimits: this.#closingLimits.bind(this),
      track: this.#track.bind(this),
    };
    return new Session(connection, options);
  }

  /** Returns the key's entry, or undefined if the key does not exist. */
  async get(key: Data, options: CallOptions = {}): Promise<Entry | undefined> {
    checkFields("options", options, CALL_OPTIONS);
    const path = `/v1/kv/${pathSegment(key)}`;
    const keyBytes = Uint8Array.from(toBytes("key", key));
    const headers = { Accept: VALUE_TYPE };
    const decode = (reply: Reply): Entry => decodeEntry(keyBytes, reply);
    try {
      return await this.#transport.send({ ...READ, path, headers, decode }, this.#limits(options));
    } catch (error) {
      if (error instanceof KvonceError && error.code === "NOT_FOUND") return undefined;
      throw error;
    }
  }

  /** Sets a key. Without `ttlMs` or `keepTtl`, this removes the key's TTL. */
  async put(key: Data, value: Data, options: PutOptions = {}): Promise<void> {
    checkFields("options", options, [...WRITE_OPTIONS, "ttlMs", "keepTtl"]);
    const { ttlMs: ttl, keepTtl, ...writeOptions } = options;
    const ttlMs = optional("ttlMs", ttl, checkDuration);
    if (optional("keepTtl", keepTtl, checkBoolean)) {
      await this.txn({ then: [{ put: { key, value, ttlMs, keepTtl: true } }] }, writeOptions);
      return;
    }
    const path = `/v1/kv/${pathSegment(key)}${query({ ttl: ttlMs && `${ttlMs}ms` })}`;
    await this.#write({ method: "PUT", path, body: toBytes("value", value), decode: expectNoContent }, options);
  }

  /**
   * Makes a key expire after `ttlMs` from now, or throws `NOT_FOUND` if it is missing.
   * Nothing else changes, and no watcher gets an event. Ephemeral and lock keys are rejected.
   */
  async refresh(key: Data, ttlMs: number, options: WriteOptions = {}): Promise<void> {
    checkFields("options", options, WRITE_OPTIONS);
    const write = txnWrite({ then: [{ refresh: { key, ttlMs } }] });
    checkRefreshed(await this.#write({ ...write, conditional: true }, options));
  }

  /** Deletes a key. Deleting a missing key succeeds. */
  async delete(key: Data, options: WriteOptions = {}): Promise<void> {
    checkFields("options", options, WRITE_OPTIONS);
    await this.#write({ method: "DELETE", path: `/v1/kv/${pathSegment(key)}`, decode: expectNoContent }, options);
  }

  /** Adds to a 64-bit integer and returns the new value. A missing key counts as 0. */
  async increment(key: Data, options: IncrementOptions = {}): Promise<bigint> {
    checkFields("options", options, [...WRITE_OPTIONS, "by", "min"]);
    const by = optional("by", options.by, checkInt64) ?? 1n;
    const parameters = { by, min: optional("min", options.min, checkInt64) };
    const path = `/v1/incr/${pathSegment(key)}${query(parameters)}`;
    const decode = (reply: Reply): bigint => readInteger(parseObject(reply.body), "value");
    return this.#write({ method: "POST", path, decode }, options);
  }

  /**
   * Iterates over keys in byte order or in reverse, fetching pages as needed. `timeoutMs` applies
   * to each page, and different pages may be read at different revisions.
   */
  list(options?: ListOptions & { keysOnly?: false | undefined }): AsyncGenerator<Entry, void>;
  list(options: ListOptions): AsyncGenerator<KeyInfo, void>;
  async *list(options: ListOptions = {}): AsyncGenerator<KeyInfo, void> {
    checkFields("options", options, [...CALL_OPTIONS, "prefix", "start", "startAfter", "end", "keysOnly", "reverse"]);
    const keysOnly = optional("keysOnly", options.keysOnly, checkBoolean) ?? false;
    const prefix = optional("prefix", options.prefix, queryValue);
    const start = startOf(options, prefix ?? "");
    const end = optional("end", options.end, queryValue) ?? "";
    const reverse = optional("reverse", options.reverse, checkBoolean) ?? false;
    const fixed = { keys_only: keysOnly || undefined, reverse: reverse || undefined };
    const pathTo = (bound: string, limit: number | undefined): string =>
      `/v1/kv${query({ prefix, start, end: bound || undefined, ...fixed, limit })}`;
    let path: string | undefined = pathTo(end, reverse ? REVERSE_GROWTH : undefined);
    while (path !== undefined) {
      const page: Page = await this.#read(path, (reply) => decodePage(parseObject(reply.body), keysOnly), options);
      const last = reverse && page.next !== undefined ? page.keys.at(-1) : undefined;
      path = last ? pathTo(percentEncode(last.key), REVERSE_GROWTH * page.keys.length) : page.next;
      yield* page.keys;
    }
  }

  /** Reads a prefix or range at one revision. `timeoutMs` does not interrupt a running transfer. */
  async listConsistent(options: RangeOptions): Promise<ConsistentListing> {
    checkFields("options", options, [...CALL_OPTIONS, ...RANGE_OPTIONS]);
    return new Watch(this.#access, planWatch({ ...options, listing: true }, false), this.#limits(options)).listing();
  }

  /**
   * Iterates over the changes of a key, prefix or range, and resumes across failures. The watch
   * starts when the iteration does. To stop it, leave the loop or abort the signal.
   */
  async *watch(options: WatchOptions): AsyncGenerator<WatchBatch, void> {
    checkFields("options", options, [...CALL_OPTIONS, ...WATCH_OPTIONS]);
    yield* new Watch(this.#access, planWatch(options, true), this.#limits(options)).batches();
  }

  /**
   * Sets a key if its value is `expected`, or if it is absent and `expected` is null. Reports
   * whether it did.
   */
  async compareAndSwap(key: Data, expected: Data | null, value: Data, options: PutOptions = {}): Promise<boolean> {
    checkFields("options", options, [...WRITE_OPTIONS, "ttlMs", "keepTtl"]);
    const { ttlMs, keepTtl = false, ...writeOptions } = options;
    const put = { key: toKey("key", key), value: toBytes("value", value), ttlMs, keepTtl };
    return (await this.txn({ compare: [expecting(key, expected)], then: [{ put }] }, writeOptions)).succeeded;
  }

  /**
   * Runs a transaction atomically. A failed comparison is not an error: check `succeeded`. If it has
   * only gets and no `idempotencyKey`, it is a read, and the cluster stores nothing.
   */
  async txn(txn: Txn, options: WriteOptions = {}): Promise<TxnResult> {
    checkFields("options", options, WRITE_OPTIONS);
    return this.#write(txnWrite(txn), options);
  }

  /**
   * Atomically records a message and applies its transaction, unless it is a duplicate. A rejected
   * transaction records nothing.
   */
  async process(consumer: Data, key: Data, txn: MessageTxn, options: ProcessOptions = {}): Promise<Receipt<null>> {
    checkFields("options", options, PROCESS_OPTIONS);
    const message = new InboxMessage(this.#transport, deliveryOf(consumer, key, options));
    return message.process(encodeMessageTxn(txn), this.#limits(options));
  }

  /**
   * Like `process` for each item in order, but in few requests. `timeoutMs` bounds each request.
   * Each message succeeds or fails alone, even if the call is aborted, so check every result.
   */
  async processBatch(consumer: Data, items: readonly BatchItem[], options: CallOptions = {}): Promise<BatchResult[]> {
    checkFields("options", options, CALL_OPTIONS);
    if (!Array.isArray(items)) throw invalid("items must be an array");
    return new Batch(this.#transport, toKey("consumer", consumer), this.#limits(options)).run(items, (item) => {
      checkFields("the item", item, ["key", "txn", "body", "fingerprint"]);
      const message = new InboxMessage(this.#transport, deliveryOf(consumer, item.key, item));
      return { message, txn: encodeMessageTxn(item.txn) };
    });
  }

  /**
   * Runs fn for a message unless it has already run, and stores its result as JSON. The first call
   * and every duplicate return the stored result.
   *
   * By default, if fn throws or the process crashes, the message becomes uncertain and does not run
   * again until an operator resolves it. See `NotSent`, `idempotencyWindowMs` and `rerunnable`.
   *
   * Never call it inside a database transaction, whose commit can still fail: use `SqlInbox`.
   */
  once<T>(consumer: Data, key: Data, fn: (attempt: Attempt) => T | Promise<T>, options: Serialized<T>): Promise<T>;
  once<T>(consumer: Data, key: Data, fn: (attempt: Attempt) => T, options?: OnceOptions): Promise<Stored<Awaited<T>>>;
  async once(consumer: Data, key: Data, fn: (attempt: Attempt) => unknown, options?: OnceOptions): Promise<unknown> {
    return (await this.handle(consumer, key, fn, options)).result;
  }

  /** Like `once`, but returns a receipt, which also tells whether the result was replayed. */
  handle<T>(
    consumer: Data,
    key: Data,
    fn: (attempt: Attempt) => T | Promise<T>,
    options: Serialized<T>,
  ): Promise<Receipt<T>>;
  handle<T>(
    consumer: Data,
    key: Data,
    fn: (attempt: Attempt) => T,
    options?: OnceOptions,
  ): Promise<Receipt<Stored<Awaited<T>>>>;
  async handle(
    consumer: Data,
    key: Data,
    fn: (attempt: Attempt) => unknown,
    options: OnceOptions = {},
  ): Promise<Receipt<unknown>> {
    checkFields("options", options, ONCE_OPTIONS);
    checkFunction("fn", fn);
    const limits = this.#limits(options);
    const policy = policyOf(options, limits.timeoutMs);
    const delivery = deliveryOf(consumer, key, options);
    return inFlight(policy.maxCrashes > 0, (alone) =>
      new OnceCall(this.#transport, this.#pending, { ...delivery, alone }, limits, policy).run(fn),
    );
  }

  /** @internal Waits for the outcomes that the client is recording in the background. */
  reportsSettled(): Promise<unknown> {
    return this.#pending.settled();
  }

  /** @internal Sends a consumer's request about its records. Returns {} if there is nothing to read or change. */
  async inboxRequest(route: string, names: Uint8Array[], body?: JsonObject): Promise<JsonObject> {
    const path = `/v1/inbox/${route}/${names.map(percentEncode).join("/")}`;
    const method = body ? ({ kind: "inbox", method: "POST", body: stringify(body) } as const) : READ;
    try {
      return await this.#transport.send({ ...method, path, decode: (r) => parseObject(r.body) }, this.#limits({}));
    } catch (error) {
      if (error instanceof KvonceError && (error.status === 404 || error.status === 409)) return {};
      throw error;
    }
  }

  /** @internal Deletes a dead letter for the middleware. If that fails, an operator can still do it. */
  async discard(consumer: Data, key: Data, fingerprint: Digest): Promise<void> {
    const message = new InboxMessage(this.#transport, deliveryOf(consumer, key, { fingerprint }));
    await message.discard({ timeoutMs: 1000 }).catch(() => undefined);
  }

  #read<T>(path: string, decode: (reply: Reply) => T, options: CallOptions): Promise<T> {
    return this.#transport.send({ ...READ, path, decode }, this.#limits(options));
  }

  #write<T>(write: ClientWrite<T>, options: WriteOptions): Promise<T> {
    const idempotencyKey = optional("idempotencyKey", options.idempotencyKey, checkKeyOrTicket);
    this.#checkOpen(idempotencyKey);
    return this.#writes.send(write, idempotencyKey, this.#limits(options));
  }

  #track(session: Session): () => void {
    const entry = { session };
    this.#registered.add(entry);
    if (this.#closed) void session.close(); // a write in progress has outlasted its registration
    return () => this.#registered.delete(entry);
  }

  /** Throws if the client is closed. An earlier call may have used the caller's key. */
  #checkOpen(idempotencyKey?: string): void {
    if (!this.#closed) return;
    const outcome = idempotencyKey === undefined ? "not_applied" : "refused";
    throw new KvonceError("the client is closed", { code: "CLIENT_CLOSED", outcome, idempotencyKey });
  }

  #limits(options: CallOptions): Limits {
    this.#checkOpen();
    return this.#closingLimits(options);
  }

  #closingLimits({ timeoutMs, signal }: CallOptions): Limits {
    return {
      timeoutMs: optional("timeoutMs", timeoutMs, checkDuration) ?? this.#timeoutMs,
      signal: optional("signal", signal, checkSignal),
    };
  }
}

function txnWrite(txn: Txn): ClientWrite<TxnResult> {
  const encoded = encodeTxn(txn);
  const operations = [...encoded.then, ...encoded.else];
  // The key would belong to the registration that the process shares, which nothing renews.
  if (operations.some(isEphemeral)) throw invalid("an ephemeral key needs a session; use client.session()");
  return {
    method: "POST",
    path: "/v1/txn",
    body: stringify(encoded),
    decode: (reply) => decodeTxnResult(encoded, parseObject(reply.body)),
    conditional: encoded.compare.length > 0,
    onlyReads: operations.every((operation) => "get" in operation),
  };
}

function deliveryOf(consumer: Data, key: Data, options: OnceOptions): Delivery {
  const { fingerprint } = options;
  const rerunnable = optional("rerunnable", options.rerunnable, checkBoolean);
  const windowMs = optional("idempotencyWindowMs", options.idempotencyWindowMs, checkDurationOrZero);
  if (rerunnable && windowMs !== undefined) throw invalid("set either rerunnable or idempotencyWindowMs, not both");
  const body = optional("body", options.body, toBytes);
  return {
    consumer: toKey("consumer", consumer),
    key: checkingKey(() => requireIdentifying("key", toKey("key", key), { body })),
    label: key instanceof PrivateKey ? key.label : toKey("key", key),
    body,
    fingerprint: fingerprint instanceof Digest ? fingerprint : optional("fingerprint", fingerprint, toBytes),
    leaseMs: optional("leaseMs", options.leaseMs, checkLease),
    spanMs: rerunnable ? undefined : (windowMs ?? 0),
  };
}

function policyOf(options: OnceOptions & { serializer?: unknown }, timeoutMs: number): Policy {
  return {
    timeoutMs,
    waitMs: optional("waitMs", options.waitMs, checkDurationOrZero) ?? timeoutMs,
    maxAttempts: Number(optional("maxAttempts", options.maxAttempts, checkUint64) ?? 0),
    maxCrashes: Number(optional("maxCrashes", options.maxCrashes, checkUint64) ?? 0),
    shield: optional("shield", options.shield, checkBoolean) ?? false,
    serializer: optional("serializer", options.serializer, checkSerializer),
  };
}

function pathSegment(key: Data): string {
  return percentEncode(toKey("key", key));
}

/** Returns the first key of a listing as a query value. */
function startOf(options: ListOptions, prefix: string): string | undefined {
  const start = optional("start", options.start, queryValue);
  const after = optional("startAfter", options.startAfter, queryValue);
  if (after === undefined) return start;
  if (start || options.reverse) {
    throw invalid("startAfter cannot be combined with start or reverse; resume a reverse listing with end");
  }
  if (after !== "" && !after.startsWith(prefix)) {
    throw invalid("startAfter must be a whole key that starts with the prefix");
  }
  return `${after}%00`;
}

function queryValue(name: string, data: unknown): string {
  return percentEncode(toBytes(name, data));
}

/** The values must already be percent-encoded: URLSearchParams cannot encode arbitrary bytes. */
function query(parameters: Record<string, string | number | bigint | boolean | undefined>): string {
  const pairs = Object.entries(parameters).flatMap(([name, value]) => (value === undefined ? [] : `${name}=${value}`));
  return pairs.length === 0 ? "" : `?${pairs.join("&")}`;
}

/** A node responds with 201 or 204, so a 200 comes from some other server. */
function expectNoContent({ status }: Reply): void {
  if (status !== 201 && status !== 204) throw new TypeError(`unexpected status ${status}`);
}

function decodeEntry(key: Uint8Array, { value, headers }: Reply): Entry {
  if (value === undefined) throw new TypeError(`the response does not have the type ${VALUE_TYPE}`);
  const header = (name: string): bigint | undefined => {
    const text = headers.get(name);
    return text === null ? undefined : BigInt(text);
  };
  const metadata = {
    version: header("Kvonce-Version"),
    create_revision: header("Kvonce-Create-Revision"),
    mod_revision: header("Kvonce-Mod-Revision"),
    ttl_ms: header("Kvonce-Ttl-Ms"),
  };
  return new Entry(metadata, key, value);
}

interface Page {
  keys: KeyInfo[];
  next: string | undefined;
}

function decodePage(json: JsonObject, keysOnly: boolean): Page {
  const next = json.next === undefined ? undefined : readString(json, "next");
  // The path is appended to an endpoint, so anything else could send the token to another host.
  if (next !== undefined && !next.startsWith("/v1/kv?")) throw new TypeError("next is not the path of a page");
  return { keys: readObjects(json, "keys").map((key) => (keysOnly ? new KeyInfo(key) : new Entry(key))), next };
}
