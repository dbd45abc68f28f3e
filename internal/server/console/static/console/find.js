// Finds open and dead messages in every list of one consumer, or of all.

import { find, pathTo } from "./api.js";
import { bytesOf } from "./bytes.js";
import { when } from "./format.js";
import { pages, readListing } from "./listing.js";
import { completeness, filterLabels, lists, rowPage } from "./lists.js";
import { href } from "./route.js";
import { empty, hint, link, name, preview, searchForm, spaceHint } from "./widgets.js";

/** @type {(name: Bytes) => AsyncGenerator<Consumer>} */
async function* consumers(name) {
  if (name) {
    const found = /** @type {Consumer | undefined} */ (await find(pathTo("inbox/consumer", name)));
    if (found) yield found;
    return;
  }
  for await (const page of /** @type {AsyncGenerator<Page & {consumers: Consumer[]}>} */ (pages("inbox/consumers"))) {
    yield* page.consumers;
  }
}

/** @type {(name: Bytes) => AsyncGenerator<import("./listing.js").Source>} */
async function* nonEmptyLists(name) {
  for await (const found of consumers(name)) {
    yield* lists.filter(({ id }) => found.counts[id]).map(({ id }) => ({ consumer: bytesOf(found, "name"), list: id }));
  }
}

/** @type {View} */
export const findMessages = {
  section: "inbox",
  title: () => "Find messages",
  trail: () => [link("inbox", {}, "Inbox")],
  search: (query) => searchForm([
    { label: filterLabels.find ?? "", name: "find", value: query.find },
    { label: filterLabels.request ?? "", name: "request", value: query.request },
    { label: "Consumer (optional)", name: "consumer", value: query.consumer },
  ], "Find", (values) => href("find", values)),
  async load({ find: text = "", request = "", consumer = "", start }, loadMore) {
    const scope = "The search covers unfinished messages and dead letters. Look up a completed message by its whole key.";
    if (!text && !request) return [empty(scope)];
    const listing = await readListing({ find: text, request, consumer }, nonEmptyLists(consumer));
    if (!listing.done) loadMore();
    return [completeness(listing), hint(scope), spaceHint(text, request, consumer), ...rowPage(listing.rows, { start }, true, {
      Consumer: (row) => link("consumer", { consumer: row.consumer }, name(row.consumer)),
      List: (row) => link("consumer", { consumer: row.consumer, list: row.list, find: text, request },
        lists.find(({ id }) => id === row.list)?.label),
      Since: (row) => when(row.at, row.ageMs),
      Error: (row) => preview(row.error),
    })];
  },
};
