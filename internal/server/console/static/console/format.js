// Formats numbers and times for people.

export const none = "–";

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

/** @type {(n: number) => string} */
export const count = (n) => whole.format(n);

/** @type {(n: number) => string} */
export const compact = (n) => short.format(n);

/** @type {(n: number, noun: string) => string} */
export const plural = (n, noun) => `${count(n)} ${noun}${n === 1 ? "" : "s"}`;

/**
 * @param {number} bytes
 * @returns {string}
 */
export function size(bytes) {
  if (bytes < 1024) return `${bytes} B`;
  const power = Math.min(Math.floor(Math.log2(bytes) / 10), 4);
  return `${(bytes / 1024 ** power).toFixed(1)} ${"KMGT".charAt(power - 1)}iB`;
}

/**
 * Rounds down to at most two units.
 * @param {number} ms
 * @returns {string}
 */
export function duration(ms) {
  const seconds = Math.floor(Math.max(ms, 0) / 1000);
  const parts = [
    `${Math.floor(seconds / 86400)} d`, `${Math.floor(seconds / 3600) % 24} h`,
    `${Math.floor(seconds / 60) % 60} min`, `${seconds % 60} s`,
  ];
  const first = parts.findIndex((part) => !part.startsWith("0"));
  return first < 0 ? "0 s" : parts.slice(first, first + 2).filter((part) => !part.startsWith("0")).join(" ");
}

/** @type {(ms: number) => string} */
export const ago = (ms) => `${duration(ms)} ago`;

/** @type {(text: string | undefined) => number | undefined} */
export const parseTime = (text) => (text === undefined ? undefined : Date.parse(text));

/** @type {(unixMs: number) => string} */
export const utc = (unixMs) => new Date(unixMs).toISOString().replace("T", " ").replace(/\.\d+Z$/, " UTC");

/**
 * The time of an event. If it is unknown, the age is a lower bound, since it excludes outages.
 * @type {(unixMs: number | undefined, ageMs: number) => string}
 */
export const when = (unixMs, ageMs) => (unixMs === undefined ? `at least ${ago(ageMs)}` : utc(unixMs));

/** @type {(ms: number) => string} */
export const latency = (ms) => (ms < 1000 ? `${Number(ms.toPrecision(2))} ms` : `${Number((ms / 1000).toPrecision(2))} s`);
