import type { Data } from "../core/bytes.js";
import type { Fetch } from "./request.js";
import type { Integer } from "./txn.js";

export interface ClientOptions {
  /** The http:// or https:// URLs of the nodes, as an array or a comma-separated string. */
  endpoints: string | readonly string[];
  /** A token from `kvclient token create`. */
  token?: string | undefined;
  /** A file with the token. It is read for each request, so you can rotate the token. */
  tokenFile?: string | undefined;
  /** The default limit on a call, including its retries. Default: 10,000. */
  timeoutMs?: number | undefined;
  /**
   * Replaces the global fetch, for example to use a proxy or to present a client certificate. With
   * `Agent` and `fetch` from undici 6:
   *
   * ```js
   * const dispatcher = new Agent({ connect: { ca, cert, key } });
   * new Client({ endpoints, fetch: (url, init) => fetch(url, { ...init, dispatcher }) });
   * ```
   */
  fetch?: Fetch | undefined;
}

export interface CallOptions {
  /** Overrides the client's `timeoutMs`. */
  timeoutMs?: number | undefined;
  /** An abort throws AbortError, or OutcomeUnknownError if a write was already sent. */
  signal?: AbortSignal | undefined;
}

export interface WriteOptions extends CallOptions {
  /**
   * Identifies the write across calls: either an earlier error's `idempotencyKey`, or your own 1 to
   * 255 printable ASCII characters. The retries within one call are deduplicated without it.
   */
  idempotencyKey?: string | undefined;
}

export interface PutOptions extends WriteOptions {
  /** Expires the key after this much cluster time. */
  ttlMs?: number | undefined;
  /** Leaves the key's expiry and owner as they are. A missing key fails with `NOT_FOUND`. */
  keepTtl?: boolean | undefined;
}

export interface IncrementOptions extends WriteOptions {
  /** The amount to add, which may be negative. Default: 1. */
  by?: Integer | undefined;
  /** If the result would be lower, the call fails with the code `BELOW_MIN` and changes nothing. */
  min?: Integer | undefined;
}

export interface ListOptions extends CallOptions {
  prefix?: Data | undefined;
  /** The first key, inclusive. */
  start?: Data | undefined;
  /** Resumes after this key, in place of `start`. It cannot be combined with `reverse`. */
  startAfter?: Data | undefined;
  /** The end of the range, exclusive. An empty end has no limit. */
  end?: Data | undefined;
  /** Starts with the last key. The bounds stay the same. */
  reverse?: boolean | undefined;
  /** Omits the values. */
  keysOnly?: boolean | undefined;
}

export interface ProcessOptions extends CallOptions {
  /**
   * The message's content. A different body with the same key is a conflict, and is dead-lettered.
   */
  body?: Data | undefined;
  /** Detects conflicts in place of `body`. Only its SHA-256 hash is sent. */
  fingerprint?: Data | undefined;
}

/** `timeoutMs` applies to each request to the cluster. It does not limit the function. */
export interface OnceOptions extends CallOptions {
  /**
   * The duration of the lease, which is renewed automatically, and lengthened to at most 45 s while
   * the cluster is too slow for it. Default: the setting `inbox_lease_ms`.
   */
  leaseMs?: number | undefined;
  /**
   * How long the downstream system deduplicates `attempt.idempotencyKey`. Allows retries for that
   * long.
   */
  idempotencyWindowMs?: number | undefined;
  /** Declares that the function is safe to run again after an error or a crash. */
  rerunnable?: boolean | undefined;
  /**
   * How long a duplicate waits for a concurrent attempt before InProgressError. Default:
   * `timeoutMs`.
   */
  waitMs?: number | undefined;
  /** As in ProcessOptions. */
  body?: Data | undefined;
  /** As in ProcessOptions. */
  fingerprint?: Data | undefined;
  /** Dead-letters the message after this many failures that are safe to retry. Default: no limit. */
  maxAttempts?: number | undefined;
  /**
   * Dead-letters the message after it has ended its process this often. The process must run one
   * message at a time. Default: no limit.
   */
  maxCrashes?: number | undefined;
  /** Once the function has started, `signal` no longer aborts `attempt.signal`. */
  shield?: boolean | undefined;
}
