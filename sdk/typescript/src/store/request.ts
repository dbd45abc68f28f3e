import type { Failure, RequestKind } from "./failure.js";

/** The part of `fetch` that the client uses. It must honor `init.signal` and `init.redirect`. */
export type Fetch = (url: string, init: RequestInit) => Promise<Response>;

/** A raw value with its metadata in headers. */
export const VALUE_TYPE = "application/vnd.kvonce.value";

/** A response with a 2xx status. */
export interface Reply {
  status: number;
  headers: Headers;
  /** Empty if `value` is set. */
  body: string;
  /** The body of a response with the type `VALUE_TYPE`. */
  value?: Uint8Array;
  /** When the attempt that got this response was sent, on the performance.now() clock. */
  sentAt: number;
}

export interface Request<T> {
  kind: RequestKind;
  method: "GET" | "PUT" | "POST" | "DELETE";
  path: string;
  /** JSON text, or a raw value. */
  body?: string | Uint8Array | undefined;
  idempotencyKey?: string;
  headers?: Record<string, string>;
  /** Called when the request leaves the client's queue. If it returns false, nothing is sent. */
  onDequeue?: (() => boolean) | undefined;
  /** Returns text to append to the path of the next attempt. */
  stamp?: () => string;
  /** Corrects the failure that a node reported for one attempt. */
  review?: (failure: Failure, headers: Headers) => Failure;
  /**
   * Marks a call about a grant, which must not queue behind other calls while its lease runs out.
   */
  urgent?: boolean;
  /** Marks a read that waits in the cluster's queue, as a write does. */
  commits?: boolean;
  /** Throws if the reply is not what a node sends. */
  decode: (reply: Reply) => T;
}

/** A write, without what deduplicates it. */
export type Command<T> = Pick<Request<T>, "method" | "path" | "body" | "decode">;

export interface Limits {
  timeoutMs: number;
  signal?: AbortSignal | undefined;
  /** A tighter bound on how long to wait for one node before also trying the next. */
  patienceMs?: number | undefined;
}
