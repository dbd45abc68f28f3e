// Sessions and locks.

import { Buffer } from "node:buffer";

import { type Data, percentEncode, toBytes, toKey } from "../core/bytes.js";
import { invalid, InvalidArgumentError, KvonceError } from "../core/errors.js";
import { type JsonObject, stringify } from "../core/json.js";
import { checkDuration, checkDurationOrZero, checkFields, optional, typeName } from "../core/validate.js";
import type { Access } from "./access.js";
import { defaultName } from "./default-name.js";
import type { Lifetime, Lost } from "./lifetime.js";
import { acquire, lockLost, type Place } from "./lock-queue.js";
import type { CallOptions, IncrementOptions, PutOptions } from "./options.js";
import { closeAll, notApplied, Registrar } from "./registrar.js";
import { type Registration, writeOf } from "./registration.js";
import type { Limits } from "./request.js";
import type { Transport } from "./transport.js";
import { checkRefreshed, decodeTxnResult, encodeTxn, expecting, isEphemeral, type Txn, type TxnResult } from "./txn.js";

const CALL_OPTIONS = ["timeoutMs", "signal"];
const MAX_NAME_BYTES = 256 - " (locks)".length;
const MAX_LOCK_TTL_MS = 60_000;

export interface SessionOptions {
  /** How long ephemeral keys outlive a crash. Default: the setting `client_ttl_ms`. */
  ttlMs?: number | undefined;
  /** A label for `kvclient clients`, or "" for none. Default: `program@host:pid`. */
  name?: string | undefined;
}

/** `timeoutMs` bounds only the request that joins the queue. `signal` also ends the wait. */
export interface LockOptions extends CallOptions {
  /** How long a crashed holder blocks the lock, at most 60,000. Default: 10,000. */
  ttlMs?: number | undefined;
  /** Stored with the lock, such as the holder's address. */
  value?: Data | undefined;
  /** How long to wait before LockHeldError. By default there is no limit. */
  waitMs?: number | undefined;
}

/** The options of a session's write, which is resolved instead of repeated with a key. */
type Sequenced<Options> = Omit<Options, "idempotencyKey">;

/** @internal What a session uses of its client. */
export interface Connection {
  access: Access;
  transport: Transport;
  /** Throws if the client is closed. */
  limits: (options: CallOptions) => Limits;
  /** For calls that finish earlier work, which a closed client still allows. */
  closingLimits: (options: CallOptions) => Limits;
  /** Makes the client close the session, until the returned function is called. */
  track: (session: Session) => () => void;
}

/** The writes of `Client`, under a session's own registration. A lock fences them. */
abstract class Writer {
  /** Runs a transaction atomically. A failed comparison is not an error: check `succeeded`. */
  abstract txn(txn: Txn, options?: CallOptions): Promise<TxnResult>;

  /** Sets a key. Without `ttlMs` or `keepTtl`, this removes the key's TTL. */
  async put(key: Data, value: Data, options: Sequenced<PutOptions> = {}): Promise<void> {
    checkFields("options", options, [...CALL_OPTIONS, "ttlMs", "keepTtl"]);
    const { ttlMs, keepTtl = false, ...callOptions } = options;
    await this.txn({ then: [{ put: { key, value, ttlMs, keepTtl } }] }, callOptions);
  }

  /** Makes a key expire after `ttlMs` from now, or throws `NOT_FOUND` if it is missing. */
  async refresh(key: Data, ttlMs: number, options: CallOptions = {}): Promise<void> {
    checkRefreshed(await this.txn({ then: [{ refresh: { key, ttlMs } }] }, options));
  }

  /** Deletes a key. Deleting a missing key succeeds. */
  async delete(key: Data, options: CallOptions = {}): Promise<void> {
    await this.txn({ then: [{ delete: { key } }] }, options);
  }

  /** Adds to a 64-bit integer and returns the new value. A missing key counts as 0. */
  async increment(key: Data, options: Sequenced<IncrementOptions> = {}): Promise<bigint> {
    checkFields("options", options, [...CALL_OPTIONS, "by", "min"]);
    const { by, min, ...callOptions } = options;
    return (await this.txn({ then: [{ increment: { key, by, min } }] }, callOptions)).results[0]?.number ?? 0n;
  }

  /** Sets a key if its value is `expected`, or if it is absent and `expected` is null. */
  async compareAndSwap(
    key: Data,
    expected: Data | null,
    value: Data,
    options: Sequenced<PutOptions> = {},
  ): Promise<boolean> {
    checkFields("options", options, [...CALL_OPTIONS, "ttlMs", "keepTtl"]);
    const { ttlMs, keepTtl = false, ...callOptions } = options;
    const txn = { compare: [expecting(key, expected)], then: [{ put: { key, value, ttlMs, keepTtl } }] };
    return (await this.txn(txn, callOptions)).succeeded;
  }
}

/**
 * A registration that owns ephemeral keys and locks. Get one from `Client.session`. They keep the
 * process alive until they are released or lost.
 */
export class Session extends Writer {
  readonly #connection: Connection;
  readonly #lockLabel: string;
  readonly #closed = new AbortController();
  readonly #writes: Registrar;
  readonly #locksByTtl = new Map<number, Registrar>();
  #closing: Promise<void> | undefined;

  /** @internal */
  constructor(connection: Connection, options: SessionOptions) {
    super();
    checkFields("options", options, ["ttlMs", "name"]);
    this.#connection = connection;
    const name = optional("name", options.name, checkText);
    const size = Buffer.byteLength(name ?? "");
    if (size > MAX_NAME_BYTES) throw invalid(`name has ${size} bytes; the limit is ${MAX_NAME_BYTES}`);
    this.#lockLabel = lockLabel(name);
    this.#writes = this.#newRegistrar(name ?? defaultName(), optional("ttlMs", options.ttlMs, checkTtl), ephemeralLost);
  }

  override txn(txn: Txn, options: CallOptions = {}): Promise<TxnResult> {
    return this.#txn(txn, options);
  }

  /** Sets a key that the cluster deletes when the session closes or expires. */
  async putEphemeral(key: Data, value: Data, options: CallOptions = {}): Promise<Lifetime> {
    const { lifetime } = await this.#txn({ then: [{ put: { key, value, ephemeral: true } }] }, options);
    if (!lifetime) throw new TypeError("the result of an ephemeral put has no lifetime");
    return lifetime;
  }

  /**
   * Makes the outcome final for the write that threw `error`. It returns the write's result as a
   * transaction, or throws the write's final error. With the code `CANCELLED` and the outcome
   * `not_applied`, the write will never be applied.
   */
  async resolve(error: unknown, options: CallOptions = {}): Promise<TxnResult> {
    checkFields("options", options, CALL_OPTIONS);
    const write = writeOf(error);
    if (write?.registration.owner.lost !== ephemeralLost) {
      // The error may have replaced one that is, so the caller must not repeat the write.
      const outcome = error instanceof KvonceError && error.outcome === "not_applied" ? "not_applied" : "unknown";
      throw new InvalidArgumentError("the error is not from a session's write", { code: "INVALID_ARGUMENT", outcome });
    }
    return (await write.resolve(this.#connection.closingLimits(options))) as TxnResult;
  }

  /** Acquires a lock, in order of arrival. It is not reentrant. */
  async lock(name: string, options: LockOptions = {}): Promise<Lock> {
    checkFields("options", options, [...CALL_OPTIONS, "ttlMs", "value", "waitMs"]);
    toKey("name", checkText("name", name));
    const ttlMs = optional("ttlMs", options.ttlMs, checkTtl) ?? 10_000;
    if (ttlMs > MAX_LOCK_TTL_MS) throw invalid(`the ttlMs of a lock must be at most ${MAX_LOCK_TTL_MS}, not ${ttlMs}`);
    const value = optional("value", options.value, toBytes) ?? new Uint8Array();
    const waitMs = optional("waitMs", options.waitMs, checkDurationOrZero) ?? Infinity;
    const { access, limits, closingLimits } = this.#connection;
    const registrar = this.#locksByTtl.get(ttlMs) ?? this.#newRegistrar(this.#lockLabel, ttlMs, lockLost);
    this.#locksByTtl.set(ttlMs, registrar);
    const place = await acquire(access, registrar, { name, value, waitMs }, limits(options));
    return new Lock(place, closingLimits, (txn, callOptions) => this.#txn(txn, callOptions, place));
  }

  /** Deletes the ephemeral keys and releases the locks. If that fails, they expire. */
  close(): Promise<void> {
    this.#closed.abort();
    const registrars = [this.#writes, ...this.#locksByTtl.values()];
    return (this.#closing ??= closeAll(registrars, this.#connection.closingLimits({}).timeoutMs));
  }

  async #txn(txn: Txn, options: CallOptions, lock?: Place): Promise<TxnResult> {
    checkFields("options", options, CALL_OPTIONS);
    const own = encodeTxn(txn);
    const fence = lock ? [{ check_lock: { key: lock.key } }] : [];
    const fenced = { compare: own.compare, then: [...fence, ...own.then], else: [...fence, ...own.else] };
    const decode = (registration: Registration, json: JsonObject): TxnResult => {
      const result = decodeTxnResult(fenced, json);
      result.results.splice(0, fence.length);
      if (!(result.succeeded ? own.then : own.else).some(isEphemeral)) return result;
      registration.holders.add("ephemeral keys");
      registration.term.watch();
      return { ...result, lifetime: registration.term };
    };
    lock?.term.check();
    try {
      return await this.#writes.write(stringify(fenced), decode, this.#connection.limits(options));
    } catch (error) {
      // The caller's own check may be about another lock.
      const isFenced = error instanceof KvonceError && error.code === "LOCK_LOST";
      if (isFenced && ![...own.then, ...own.else].some((op) => "check_lock" in op)) lock?.noteDeleted();
      throw error;
    }
  }

  #newRegistrar(name: string, ttlMs: number | undefined, lost: Lost): Registrar {
    const { transport, limits, track } = this.#connection;
    const query = `name=${percentEncode(Buffer.from(name))}${ttlMs ? `&ttl=${ttlMs}ms` : ""}`;
    const owner = { transport, timeoutMs: limits({}).timeoutMs, lost };
    return new Registrar(owner, query, this.#closed.signal, () => track(this));
  }
}

/** A lock that was acquired. Its writes throw LockLostError unless it is still held. */
export class Lock extends Writer implements Lifetime {
  /** The fencing token, which is greater than that of every earlier holder. */
  readonly token: bigint;
  /** Identifies this holder in a transaction's `checkLock`. */
  readonly key: string;
  readonly #place: Place;
  readonly #limits: Connection["limits"];
  readonly #txn: (txn: Txn, options: CallOptions) => Promise<TxnResult>;

  /** @internal */
  constructor(place: Place, limits: Connection["limits"], txn: (txn: Txn, options: CallOptions) => Promise<TxnResult>) {
    super();
    this.token = place.token;
    this.key = place.key;
    this.#place = place;
    this.#limits = limits;
    this.#txn = txn;
  }

  get signal(): AbortSignal {
    return this.#place.term.signal;
  }

  check(): void {
    this.#place.term.check();
  }

  override txn(txn: Txn, options: CallOptions = {}): Promise<TxnResult> {
    return this.#txn(txn, options);
  }

  /** Throws LockLostError if the lock was lost. The release continues after the timeout. */
  async unlock(options: CallOptions = {}): Promise<void> {
    checkFields("options", options, CALL_OPTIONS);
    await this.#place.unlock(this.#limits(options));
  }
}

/** Rejects what no cluster accepts. Only the cluster knows its own minimum. */
function checkTtl(name: string, value: unknown): number {
  const ms = checkDuration(name, value);
  if (ms >= 1000) return ms;
  throw invalid(`${name} is in milliseconds and must be at least client_ttl_min_ms (5000 by default), not ${ms}`);
}

function lockLabel(name: string | undefined): string {
  // A space would shift the columns of `kvclient clients`.
  if (name === undefined) return `${defaultName()}(locks)`;
  return name ? `${name} (locks)` : "locks";
}

function checkText(name: string, value: unknown): string {
  if (typeof value !== "string") throw invalid(`${name} must be a string, not ${typeName(value)}`);
  toBytes(name, value);
  return value;
}

function ephemeralLost(reason: string): KvonceError {
  return notApplied("EPHEMERAL_LOST", `the session's ephemeral keys are lost: ${reason}`);
}
