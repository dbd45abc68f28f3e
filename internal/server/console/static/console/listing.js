// Reads the messages or dead letters that match a filter, so that they can be grouped, sorted and
// acted on as the operator saw them.

import { get, pathTo } from "./api.js";
import { bytesOf } from "./bytes.js";
import { Filter, filterNames } from "./filter.js";
import { parseTime } from "./format.js";
import { errorPattern } from "./pattern.js";
import { parseQuery } from "./route.js";

/** These bound the memory of a listing. The row limit is the default quota for dead letters. */
export const maxRows = 100_000;
export const maxCharacters = 64 << 20;
/** How long to read before the view shows the progress. */
const stepMs = 1000;

/** @typedef {{consumer: Bytes, list: ListID}} Source */
/** @typedef {{pattern: string, count: number, oldest: Row, newest: Row}} Group */

/**
 * @template {Page} T
 * @param {string} path
 * @param {Query} parameters
 * @returns {AsyncGenerator<T>}
 */
export async function* pages(path, parameters = {}) {
  /** @type {Bytes | undefined} */
  let after;
  do {
    const page = /** @type {T} */ (await get(path, { ...parameters, after }));
    yield page;
    after = parseQuery(page.next ?? "").after;
  } while (after);
}

/** @type {(source: Source, item: object, error: string, time: string | undefined, ageMs: number) => Row} */
function rowOf({ consumer, list }, item, error, time, ageMs) {
  const key = bytesOf(item, "key");
  return { consumer, list, key, error, pattern: errorPattern(error, key), at: parseTime(time), ageMs };
}

/** @type {(source: Source, filter: Filter) => AsyncGenerator<Row[]>} */
async function* rowsOf(source, filter) {
  const { consumer, list } = source;
  if (list === "dead_letters") {
    for await (const page of /** @type {AsyncGenerator<LetterPage>} */ (pages(pathTo("inbox/dead-letters", consumer), filter.parameters))) {
      yield page.dead_letters.map((d) => Object.assign(rowOf(source, d, d.text, d.last_at, d.last_ms), { letter: d }));
    }
  } else if (list === "stopped") {
    for await (const page of /** @type {AsyncGenerator<MessagePage>} */ (pages(pathTo("inbox/stopped", consumer)))) {
      yield page.messages.map((m) => Object.assign(rowOf(source, m, m.last_error, m.stopped_at, 0), { message: m }))
        .filter((row) => filter.matchesText(row));
    }
  } else {
    const parameters = { state: list, ...filter.parameters };
    for await (const page of /** @type {AsyncGenerator<MessagePage>} */ (pages(pathTo("inbox/messages", consumer), parameters))) {
      yield page.messages.map((m) => Object.assign(rowOf(source, m, m.last_error, m.since, m.age_ms), { message: m }));
    }
  }
}

/**
 * Orders rows by time. Those with an unknown time come first, since they usually precede all others.
 * @type {(a: Row, b: Row) => number}
 */
const byTime = (a, b) => (a.at ?? -a.ageMs) - (b.at ?? -b.ageMs);

export class Listing {
  /** @type {Row[]} Oldest first. */
  rows = [];
  /** @type {Map<string, Group>} By pattern. */
  groups = new Map();
  done = false;
  /** More items match than fit. */
  partial = false;
  /** The number of items that were left out because their time is unknown. */
  undated = 0;
  startedAt = Date.now();
  #requests = 0;
  #characters = 0;
  #filter;
  #pages;
  /** @type {Promise<void> | undefined} */
  #reading;

  /**
   * @param {Iterable<Source> | AsyncIterable<Source>} sources
   * @param {Filter} filter
   */
  constructor(sources, filter) {
    this.#filter = filter;
    this.#pages = (async function* () {
      for await (const source of sources) yield* rowsOf(source, filter);
    })();
  }

  /** Whether it is cheap enough to read again at every refresh. */
  get live() {
    return this.done && this.#requests <= 1;
  }

  /** Reads some more pages. Concurrent calls share one read. */
  advance() {
    return (this.#reading ??= this.#read().finally(() => (this.#reading = undefined)));
  }

  async #read() {
    if (this.done) return;
    // A list of one page takes two steps, because the second finds its end.
    for (let step = 0, end = Date.now() + stepMs; step < 2 || Date.now() < end; step++) {
      const page = await this.#pages.next();
      if (!page.done) this.#addPage(page.value);
      this.done = page.done === true || this.partial;
      if (this.done) break;
    }
    this.rows.sort(byTime);
  }

  /** @param {Row[]} rows */
  #addPage(rows) {
    this.#requests++;
    for (const row of rows) {
      const matches = this.#filter.matches(row);
      if (matches === undefined) this.undated++;
      if (matches && !this.#add(row)) return;
    }
  }

  /**
   * @param {Row} row
   * @returns {boolean} Whether it fits.
   */
  #add(row) {
    for (const value of Object.values(row.letter ?? row.message ?? {})) {
      if (typeof value === "string") this.#characters += value.length;
    }
    this.partial = this.rows.length === maxRows || this.#characters > maxCharacters;
    if (this.partial) return false;
    const group = this.groups.get(row.pattern) ?? { pattern: row.pattern, count: 0, oldest: row, newest: row };
    group.count++;
    if (byTime(row, group.oldest) < 0) group.oldest = row;
    if (byTime(row, group.newest) > 0) group.newest = row;
    this.groups.set((row.pattern = group.pattern), group); // the rows of a group share one string
    this.rows.push(row);
    return true;
  }
}

/**
 * Only the latest listing is kept.
 * @type {{id: string, listing: Listing} | undefined}
 */
let latest;

export function forgetListing() {
  latest = undefined;
}

/**
 * Starts, continues or reuses the listing for a view.
 * @param {Query} query Its consumer, list and filter identify the listing.
 * @param {Iterable<Source> | AsyncIterable<Source>} sources
 * @returns {Promise<Listing>}
 */
export async function readListing(query, sources) {
  const id = JSON.stringify(["consumer", "list", ...filterNames].map((name) => query[name] ?? ""));
  if (latest?.id !== id || latest.listing.live) latest = { id, listing: new Listing(sources, new Filter(query)) };
  const mine = latest;
  await mine.listing.advance().catch((/** @type {unknown} */ error) => {
    if (latest === mine) forgetListing();
    throw error;
  });
  return mine.listing;
}
