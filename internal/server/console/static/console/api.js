// Calls the public HTTP API with the user's token.

import { percentEncode } from "./bytes.js";
import { formatQuery } from "./route.js";

/** Longer than the node's own deadline, so that its response arrives first. */
const timeoutMs = 15_000;
const tokenItem = "kvonce-token";

export class ApiError extends Error {
  /**
   * @param {number} status 0 if there was no response.
   * @param {Problem} problem
   */
  constructor(status, problem) {
    super(problem.detail ?? (status ? `unexpected response with status ${status}; reload the page to see why` : "no response"));
    this.status = status;
    this.code = problem.code;
    this.outcome = problem.outcome ?? "unknown";
  }
}

let token = storage()?.getItem(tokenItem) ?? "";

/** @returns {Storage | undefined} Nothing if the browser blocks site data. */
function storage() {
  try {
    return sessionStorage;
  } catch {
    return undefined;
  }
}

/** @type {() => boolean} */
export const hasToken = () => token !== "";

/** @param {string} value */
export function setToken(value) {
  token = value;
  storage()?.setItem(tokenItem, value);
}

/**
 * Builds a path from a route and the names that follow it.
 * @param {string} route
 * @param {Bytes[]} names
 * @returns {string}
 */
export function pathTo(route, ...names) {
  if (names.includes("")) throw new ApiError(400, { detail: "the address lacks a name", outcome: "not_applied" });
  // Browsers resolve these even when they are percent-encoded, which would address another route.
  if (names.some((name) => name === "." || name === "..")) {
    const detail = 'a browser cannot address a key or consumer named "." or ".."; use kvclient';
    throw new ApiError(400, { detail, outcome: "not_applied" });
  }
  return [route, ...names.map(percentEncode)].join("/");
}

/**
 * Keeps the digits of an entity sequence, the only number that can exceed 2^53.
 * @param {string} name
 * @param {unknown} value
 * @param {{source?: string}} [context]
 * @returns {unknown}
 */
const exactSequence = (name, value, context) =>
  (name === "sequence" && typeof value === "number" ? (context?.source ?? value) : value);

/**
 * @param {string} path
 * @param {RequestInit} options
 * @returns {Promise<unknown>}
 */
async function request(path, options) {
  const headers = { Accept: "application/json", ...(token && { Authorization: `Bearer ${token}` }) };
  let status = 0;
  /** @type {unknown} */
  let body;
  /** @type {string | null} */
  let ttlMs;
  try {
    const response = await fetch(`v1/${path}`, {
      ...options, headers, cache: "no-store", signal: AbortSignal.timeout(timeoutMs),
    });
    status = response.status;
    ttlMs = response.headers.get("Kvonce-Ttl-Ms");
    body = JSON.parse(await response.text(), exactSequence);
  } catch {
    throw new ApiError(status === 200 ? 0 : status, {});
  }
  if (status !== 200) throw new ApiError(status, /** @type {Problem} */ (body));
  // A single key has its TTL in a header, because its body must not change while its ETag is the same.
  return ttlMs ? { .../** @type {object} */ (body), ttl_ms: Number(ttlMs) } : body;
}

/** @type {(path: string, query?: Query) => Promise<unknown>} */
export const get = (path, query = {}) => request(path + formatQuery(query), {});

/**
 * Like get, but returns undefined for a missing item.
 * @param {string} path
 * @returns {Promise<unknown>}
 */
export async function find(path) {
  try {
    return await get(path);
  } catch (error) {
    if (error instanceof ApiError && error.code === "NOT_FOUND") return undefined;
    throw error;
  }
}

/**
 * Never retries: the operator decides what to do about an unknown outcome.
 * @type {(path: string, body?: object) => Promise<unknown>}
 */
export const post = (path, body = {}) => request(path, { method: "POST", body: JSON.stringify(body) });
