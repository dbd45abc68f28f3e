// Turns the filter in a console URL into parameters for the API, and checks the rest itself.

import { ApiError } from "./api.js";
import { bytesOf, fromText, toText } from "./bytes.js";

/** The URL parameters that decide which items are read. */
export const filterNames = ["find", "request", "error", "status", "from", "before"];

export const letterStatuses = ["waiting", "retried", "redriven", "replaced"];

/** @type {(letter: DeadLetter) => string} */
export function statusOf(letter) {
  if (letter.retried) return "retried";
  if (letter.replaced_by) return "replaced";
  return bytesOf(letter, "redriven_as") ? "redriven" : "waiting";
}

/** @type {(letter: DeadLetter) => boolean} */
export const retriable = (letter) =>
  statusOf(letter) === "waiting" && (letter.reason === "rejected" || Boolean(letter.never_sent));

/** Matches the times that the console and the API show, and their prefixes down to the minute. */
export const timePattern = /^\s*(\d{4}-\d\d-\d\d)[T ](\d\d:\d\d(?::\d\d(?:\.\d+)?)?)(?:Z| UTC)?\s*$/;

/** @type {(detail: string) => ApiError} */
const invalid = (detail) => new ApiError(400, { detail, outcome: "not_applied" });

/**
 * Rejects what it cannot parse. An ignored condition would widen the selection for an action.
 * @param {string | undefined} text
 * @returns {number | undefined} Unix milliseconds.
 */
function parseUTC(text) {
  if (!text) return undefined;
  const parts = timePattern.exec(text);
  const time = parts ? Date.parse(`${parts.slice(1).join("T")}Z`) : NaN;
  if (Number.isNaN(time)) throw invalid(`the time "${toText(text)}" must be in UTC and look like 2026-01-31 14:05`);
  return time;
}

/**
 * The middleware ends a message key with the caller's key; see internal/wire/requestkey.
 * @type {(messageKey: Bytes, key: Bytes) => boolean}
 */
const sentWithKey = (messageKey, key) => messageKey === key || messageKey.endsWith(`,${key.length}:${key},`);

export class Filter {
  #from;
  #before;
  #status;
  #request;

  /** @param {Query} query */
  constructor({ find = "", request = "", error = "", status = "", from, before }) {
    if (status && !letterStatuses.includes(status)) throw invalid(`the status must be one of ${letterStatuses.join(", ")}`);
    // A step key is a downstream key with a suffix.
    const downstream = /^\s*(kvonce-[\da-f]{32})/i.exec(find)?.[1]?.toLowerCase();
    /** The conditions that the server checks. */
    this.parameters = { key_prefix: downstream ? "" : find, downstream_key: downstream ?? "", error };
    this.#from = parseUTC(from);
    this.#before = parseUTC(before);
    this.#status = status;
    this.#request = request;
  }

  /**
   * Checks the server's conditions, for the list that the server does not filter.
   * @param {Row} row
   * @returns {boolean}
   */
  matchesText({ key, error, message }) {
    const { key_prefix: prefix, downstream_key: downstream, error: text } = this.parameters;
    return key.startsWith(prefix) && (!downstream || message?.downstream_key === downstream) &&
      toText(fromText(error)).toLowerCase().includes(toText(text).toLowerCase());
  }

  /**
   * @param {Row} row
   * @returns {boolean | undefined} Undefined if that depends on a time that is unknown.
   */
  matches({ key, letter, at }) {
    if (this.#request && !sentWithKey(key, this.#request)) return false;
    if (this.#status && letter && statusOf(letter) !== this.#status) return false;
    if (this.#from === undefined && this.#before === undefined) return true;
    return at === undefined ? undefined : at >= (this.#from ?? -Infinity) && at < (this.#before ?? Infinity);
  }
}
