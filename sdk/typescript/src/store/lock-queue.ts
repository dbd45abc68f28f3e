// A place in the queue of a lock, from joining it to leaving it.

import { Buffer } from "node:buffer";

import { bytesField, percentEncode } from "../core/bytes.js";
import { AuthError, KvonceError, UnavailableError } from "../core/errors.js";
import {
  asObject,
  type JsonObject,
  parseObject,
  readInteger,
  readObjects,
  readString,
  stringify,
} from "../core/json.js";
import { msUntil, onAbort, settleBy, sleepUntil } from "../core/timing.js";
import type { Access } from "./access.js";
import { KeyInfo } from "./entry.js";
import { now, Term } from "./lifetime.js";
import { aborted, notApplied, type Registrar } from "./registrar.js";
import { marginMs, type Registration, Write, writeOf } from "./registration.js";
import type { Limits, Reply } from "./request.js";
import { asKvonceError } from "./sequenced-request.js";
import { Watch } from "./watch.js";
import { planWatch, type WatchOptions } from "./watch-options.js";

/** A lock that is held only briefly needs no watch. */
const MONITOR_DELAY_MS = 250;
/** An unlimited wait causes a warning after this long. */
const QUIET_WAIT_MS = 60_000;
const READS_PER_TTL = 4;
const PAGE_KEYS = 32;
const RETRY_MS = 1000;
const DELETED = "its key was deleted";

export function lockLost(reason: string): KvonceError {
  return notApplied("LOCK_LOST", `the lock is not held: ${reason}`);
}

/**
 * In the background, it reads its key, waits for the keys ahead, and finally deletes its key.
 *
 * Renewals keep succeeding after an operator has deleted the key, so `term` also ends one TTL after
 * the last successful read. A watch only makes the next read happen sooner.
 */
export class Place {
  readonly token: bigint;
  readonly key: string;
  readonly term: Term;
  readonly #access: Access;
  readonly #registration: Registration;
  readonly #prefix: string;
  /** Aborts when the caller's wait is over. */
  readonly #decided = new AbortController();
  #ahead: string | undefined;
  #revision: bigint;
  #deleted = false;
  #existed: Promise<boolean> | undefined;

  constructor(access: Access, name: string, registration: Registration, json: JsonObject) {
    const joined = asObject(readObjects(json, "ops")[0]);
    if (!Array.isArray(joined.ahead)) throw new TypeError("ahead is not an array");
    this.token = this.#revision = readInteger(joined, "number");
    this.key = readString(joined, "key");
    const lapse = "its key could not be read for one TTL";
    this.term = new Term(now(), registration.ttlMs, lapse, lockLost, registration.term);
    this.#access = access;
    this.#registration = registration;
    this.#prefix = `${name}#`;
    this.#ahead = joined.ahead.map(String).at(-1);
  }

  async awaitTurn(deadline: number, signal: AbortSignal | undefined): Promise<void> {
    this.term.watch();
    this.#existed = own(this.#registration, this.#monitor());
    const stopListening = onAbort(signal, () => {
      this.#decided.abort();
    });
    if (this.#ahead !== undefined && deadline === Infinity) await this.#warnOfLongWait();
    if (this.#ahead !== undefined) await this.term.pause(deadline - performance.now(), this.#decided.signal);
    stopListening();
    this.term.check();
    if (this.#ahead === undefined && !signal?.aborted) return;
    this.term.end("the caller stopped waiting");
    throw signal?.aborted ? aborted(signal) : notApplied("LOCK_HELD", "the lock is still held by another client");
  }

  /** Throws if the lock was lost. The release continues in the background after the timeout. */
  async unlock({ timeoutMs, signal }: Limits): Promise<void> {
    const existed = this.#existed;
    if (!existed) return;
    this.#existed = undefined;
    this.term.check();
    this.term.end("it was unlocked");
    if ((await settleBy(existed, performance.now() + timeoutMs, signal)) === false) throw lockLost(DELETED);
  }

  noteDeleted(): void {
    this.#deleted = true;
    this.term.end(DELETED);
  }

  /** Deletes the key, and reports whether it may still have existed. */
  async leave(): Promise<boolean> {
    if (this.#deleted || this.#registration.term.remainingMs() === 0) return !this.#deleted; // a write would renew it
    const body = stringify({ then: [{ delete: { key: this.key } }] });
    const decode = (_: unknown, json: JsonObject): boolean =>
      readInteger(asObject(readObjects(json, "ops")[0]), "deleted") > 0;
    return new Write(this.#registration, body, decode).send({ timeoutMs: this.#registration.ttlMs }, { urgent: true });
  }

  async #warnOfLongWait(): Promise<void> {
    if (!(await this.term.pause(QUIET_WAIT_MS, this.#decided.signal)) || this.#decided.signal.aborted) return;
    const name = JSON.stringify(this.#prefix.slice(0, -1));
    process.emitWarning(`still waiting for the lock ${name}, which another client holds`, "KvonceWarning");
  }

  async #monitor(): Promise<boolean> {
    if (this.#ahead === undefined) await this.term.pause(MONITOR_DELAY_MS);
    while (this.term.remainingMs() > 0) await this.#follow();
    // Give the holder as much time to stop as an expiry would.
    if (this.term.lapsed) await this.#registration.term.pause(marginMs(this.#registration.ttlMs));
    return this.leave();
  }

  /** Reads the queue periodically, until the key or the one directly ahead of it changes. */
  async #follow(): Promise<void> {
    const ahead = this.#ahead;
    const intervalMs = this.#registration.ttlMs / READS_PER_TTL;
    const changed = new AbortController();
    const range = { start: ahead ?? this.key, end: `${this.key}\0` };
    // A reset ends the wait at once, whereas an error would end it only after a delay.
    void awaitChange(this.#access, { ...range, after: this.#revision, reset: true, heartbeatMs: intervalMs }, changed);
    for (let delayMs = intervalMs; await this.term.pause(delayMs, changed.signal); ) {
      const [last, sent] = [changed.signal.aborted, now()];
      if (await this.#readQueue().catch(asKvonceError)) {
        // A permission or token may come back before the term ends.
        await this.term.pause(this.#registration.retryDelayMs);
        delayMs = 0;
        continue;
      }
      this.term.extend(sent);
      if (last || ahead !== this.#ahead) break;
      delayMs = intervalMs - (performance.now() - sent.monotonic);
    }
    changed.abort();
  }

  async #readQueue(): Promise<undefined> {
    let { queue, revision } = await this.#scan(this.#ahead ?? this.key);
    // Others may be further ahead.
    if (this.#ahead !== undefined && queue[0] === this.key) ({ queue, revision } = await this.#scan(this.#prefix));
    if (!queue.includes(this.key)) {
      this.noteDeleted();
      return;
    }
    this.#ahead = queue.at(-2);
    this.#revision = revision;
    if (this.#ahead === undefined) this.#decided.abort();
  }

  /** Returns the queue from `from` to this place. It can only shrink while it is being read. */
  async #scan(from: string): Promise<{ queue: string[]; revision: bigint }> {
    const queue: string[] = [];
    const key = Buffer.from(this.key);
    let revision: bigint | undefined;
    for (let start: Buffer | undefined = Buffer.from(from); start && start.compare(key) <= 0; ) {
      const page = await this.#readPage(start);
      for (const { key: actual, createRevision } of page.keys) {
        const expected = this.#prefix + String(createRevision).padStart(20, "0");
        if (createRevision <= this.token && Buffer.from(expected).equals(actual)) queue.push(expected);
      }
      revision ??= page.revision;
      const last = page.more ? page.keys.at(-1) : undefined;
      start = last && Buffer.concat([last.key, Buffer.of(0)]);
    }
    return { queue, revision: revision ?? this.#revision };
  }

  #readPage(start: Uint8Array): Promise<{ keys: KeyInfo[]; revision: bigint; more: boolean }> {
    const range = `prefix=${percentEncode(Buffer.from(this.#prefix))}&start=${percentEncode(start)}`;
    const decode = ({ body }: Reply) => {
      const page = parseObject(body);
      const keys = readObjects(page, "keys").map((key) => new KeyInfo(key));
      return { keys, revision: readInteger(page, "revision"), more: "next" in page };
    };
    return this.#registration.owner.transport.send(
      { kind: "read", method: "GET", path: `/v1/kv?${range}&keys_only=1&limit=${PAGE_KEYS}`, urgent: true, decode },
      { timeoutMs: Math.ceil(this.term.remainingMs()), signal: this.term.signal },
    );
  }
}

export interface LockRequest {
  name: string;
  value: Uint8Array;
  waitMs: number;
}

export async function acquire(access: Access, registrar: Registrar, lock: LockRequest, limits: Limits): Promise<Place> {
  const { name, value, waitMs } = lock;
  const deadline = performance.now() + waitMs;
  const body = stringify({ then: [{ join_lock: { name, no_wait: waitMs === 0, ...bytesField("value", value) } }] });
  const decode = (registration: Registration, json: JsonObject) => new Place(access, name, registration, json);
  for (;;) {
    const place = await registrar.write(body, decode, limits).catch(undoJoin);
    if (place instanceof Place) {
      await place.awaitTurn(deadline, limits.signal);
      return place;
    }
    if (place.code !== "LOCKS_SUSPENDED" || performance.now() >= deadline) throw place;
    await sleepUntil(Math.min(performance.now() + RETRY_MS, deadline), limits.signal);
  }
}

/** Deletes the key that a failed join may have created, and returns the caller's error. */
function undoJoin(thrown: unknown): KvonceError {
  const error = asKvonceError(thrown);
  const write = writeOf(error) as Write<Place> | undefined;
  if (!write || error.outcome === "not_applied") return error;
  void own(write.registration, cancelOrLeave(write));
  const { code, status, cause, message } = error;
  if (code === "CANCELLED") return notApplied(code, message, cause);
  const Kind = error instanceof AuthError ? AuthError : UnavailableError;
  return new Kind(`could not join the lock's queue: ${message}`, { code, status, outcome: "not_applied" });
}

/** Keeps trying for one TTL, because giving up loses the registration's other locks. */
async function cancelOrLeave(join: Write<Place>): Promise<boolean> {
  const { term, ttlMs, retryDelayMs } = join.registration;
  const deadline = performance.now() + ttlMs;
  for (;;) {
    const place = await join.resolve({ timeoutMs: msUntil(deadline) }).catch(asKvonceError);
    if (place instanceof Place) return place.leave();
    if (place.outcome === "not_applied") return false;
    if (performance.now() >= deadline || !(await term.pause(retryDelayMs))) throw place;
  }
}

/**
 * Tracks the work that must delete a queue key. If it fails, the key would block the lock forever,
 * so the whole registration is left to expire.
 */
async function own(registration: Registration, work: Promise<boolean>): Promise<boolean> {
  registration.holders.add(work);
  const existed = await work.catch(asKvonceError);
  registration.holders.delete(work);
  if (!(existed instanceof KvonceError)) return existed;
  registration.term.end(`another lock with the same TTL could not be released: ${existed.message}`);
  return true;
}

/** Aborts `done` at the first change, or shortly after an error. Aborting it stops the watch. */
async function awaitChange(access: Access, options: WatchOptions, done: AbortController): Promise<void> {
  const batches = new Watch(access, planWatch(options, true), { timeoutMs: 10_000, signal: done.signal }).batches();
  try {
    await batches.next();
  } catch {
    await sleepUntil(performance.now() + RETRY_MS, done.signal);
  }
  done.abort(); // which also closes the connection
}
