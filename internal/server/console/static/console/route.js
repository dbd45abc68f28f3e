// The console's URLs. They use the fragment, which keeps keys out of proxy logs and needs no server routes.

import { percentDecode, percentEncode } from "./bytes.js";

/**
 * Unlike URLSearchParams, it preserves bytes that are not UTF-8.
 * @param {string} url
 * @returns {Query}
 */
export function parseQuery(url) {
  const pairs = /\?(.*)/s.exec(url)?.[1]?.split("&") ?? [];
  return Object.fromEntries(pairs.map((pair) => {
    const [name = "", ...value] = pair.split("=");
    return [name, percentDecode(value.join("=").replaceAll("+", " "))];
  }));
}

/**
 * Omits empty values.
 * @param {Query} query
 * @returns {string}
 */
export function formatQuery(query) {
  const pairs = Object.entries(query).flatMap(([name, value]) => (value ? [`${name}=${percentEncode(value)}`] : []));
  return pairs.length ? `?${pairs.join("&")}` : "";
}

/** @type {(view: string, query?: Query) => string} */
export const href = (view, query = {}) => `#/${view}${formatQuery(query)}`;

/** @returns {{name: string, query: Query}} */
export function currentRoute() {
  return { name: location.hash.replace(/^#\/?|\?.*/gs, ""), query: parseQuery(location.hash) };
}
