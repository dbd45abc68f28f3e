// The options of a watch, and their validation.

import { type Data, percentEncode, toBytes } from "../core/bytes.js";
import { invalid } from "../core/errors.js";
import { checkBoolean, checkDuration, checkUint64, optional } from "../core/validate.js";
import type { CallOptions } from "./options.js";
import type { Integer } from "./txn.js";

/** Selects keys by either `prefix`, or `start` and `end`. */
export interface RangeOptions extends CallOptions {
  /** An empty prefix selects all keys. */
  prefix?: Data | undefined;
  /** The first key, inclusive. */
  start?: Data | undefined;
  /** The end of the range, exclusive. Default: no upper bound. */
  end?: Data | undefined;
}

/** `timeoutMs` bounds only the start. After that, the watch reconnects indefinitely. */
export interface WatchOptions extends RangeOptions {
  /** Watches one key instead of a prefix or range. */
  key?: Data | undefined;
  /** Starts with the changes after this revision. Default: the current revision. */
  after?: Integer | undefined;
  /** Starts with a consistent listing. */
  listing?: boolean | undefined;
  /** Whether lost history starts a new listing, instead of throwing `HISTORY_GONE`. Default: `listing`. */
  reset?: boolean | undefined;
  /** 250 to 60,000. A node is left after twice this plus 1 s of silence. Default: 5,000. */
  heartbeatMs?: number | undefined;
  /** Also yields batches without events: the start, and heartbeats. */
  progress?: boolean | undefined;
}

export const RANGE_OPTIONS = ["prefix", "start", "end"];
export const WATCH_OPTIONS = [...RANGE_OPTIONS, "key", "after", "listing", "reset", "heartbeatMs", "progress"];

/** Validated options. */
export interface WatchPlan {
  path: string;
  /** The parameters that specify where to start, until an event ID replaces them. */
  start: string;
  follow: boolean;
  reset: boolean;
  progress: boolean;
  silenceMs: number;
}

export function planWatch(options: WatchOptions, follow: boolean): WatchPlan {
  const heartbeatMs = optional("heartbeatMs", options.heartbeatMs, checkDuration) ?? 5000;
  if (heartbeatMs < 250 || heartbeatMs > 60_000) {
    throw invalid(`heartbeatMs must be from 250 to 60000, not ${heartbeatMs}`);
  }
  return {
    path: `/v1/watch?${keysQuery(options)}&heartbeat=${heartbeatMs}ms&reset=false${follow ? "" : "&follow=false"}`,
    start: startQuery(options),
    follow,
    reset: optional("reset", options.reset, checkBoolean) ?? options.listing === true,
    progress: optional("progress", options.progress, checkBoolean) ?? false,
    silenceMs: 2 * heartbeatMs + 1000,
  };
}

function keysQuery(options: WatchOptions): string {
  const given = (["key", "prefix", "start", "end"] as const).filter((name) => options[name] !== undefined);
  if (given.length !== 1 && given.join() !== "start,end") {
    throw invalid('set exactly one of key, prefix, or start and end; the prefix "" selects all keys');
  }
  const query = given.map((name) => `${name}=${percentEncode(toBytes(name, options[name]))}`).join("&");
  if (query === "key=") throw invalid('key is empty; the prefix "" selects all keys');
  return query;
}

function startQuery(options: WatchOptions): string {
  const listing = optional("listing", options.listing, checkBoolean);
  const after = optional("after", options.after, checkUint64);
  if (after === undefined) return listing ? "&list" : "";
  if (listing) throw invalid("set either after or listing, not both; a listing is always at the current revision");
  return `&after=${after}`;
}
