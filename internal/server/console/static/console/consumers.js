// The list of consumers, and one consumer with its unfinished messages and dead letters.

import { pause, pauseAll, resume, resumeAll } from "./actions.js";
import { find, get, pathTo } from "./api.js";
import { bytesOf, toLine } from "./bytes.js";
import { actionButton } from "./confirm.js";
import { h } from "./dom.js";
import { count, duration, size } from "./format.js";
import { readListing } from "./listing.js";
import { filterForm, listingView, lists } from "./lists.js";
import { href } from "./route.js";
import { badge, banner, empty, hint, labelled, link, name, pageSize, pager, searchForm, spaceHint, table } from "./widgets.js";

/** @type {(consumer: Consumer) => HTMLElement} */
const status = (consumer) => (consumer.paused ? badge("warning", "paused") : badge("ok", "active"));

/** @type {View} */
export const inbox = {
  section: "inbox",
  title: () => "Inbox",
  search: () => h("div", {},
    searchForm(
      [{ label: "Consumer", name: "consumer", required: true }, { label: "Message key (optional)", name: "key" }],
      "Look up", (values) => href(values.key ? "message" : "consumer", values)),
    h("p", {}, link("find", {}, "Find messages by key prefix or downstream key"))),
  async load({ after }) {
    const [page, stats] = /** @type {[Page & {consumers: Consumer[]}, {all_paused: boolean}]} */ (await Promise.all([
      get("inbox/consumers", { after, limit: pageSize }), get("inbox/stats")]));
    const anyPaused = stats.all_paused || page.consumers.some((c) => c.paused);
    return [
      h("div", {}, stats.all_paused && banner("warning", "All consumers are paused, unless resumed individually.")),
      page.consumers.length ? consumerTable(page.consumers) : empty("No consumers. One appears with its first message."),
      h("div", { class: "footer" }, h("div", { class: "actions" },
        actionButton(pauseAll()), anyPaused && actionButton(resumeAll())), pager(page)),
    ];
  },
};

/** @type {(consumers: Consumer[]) => HTMLElement} */
const consumerTable = (consumers) => table(consumers, {
  Consumer: (c) => link("consumer", { consumer: bytesOf(c, "name") }, name(bytesOf(c, "name"))),
  Status: status,
  ...Object.fromEntries(lists.map(({ id, label }) => [label, (/** @type {Consumer} */ c) =>
    c.counts[id] ? link("consumer", { consumer: bytesOf(c, "name"), list: id }, count(c.counts[id])) : "0"])),
  Records: (c) => count(c.counts.records),
  Size: (c) => size(c.counts.bytes),
});

/** @type {View} */
export const consumer = {
  section: "inbox",
  title: (query) => toLine(query.consumer ?? "") || "Consumer",
  trail: () => [link("inbox", {}, "Inbox")],
  search: (query) => searchForm([{ label: "Message key", name: "key", required: true }],
    "Look up", ({ key }) => href("message", { consumer: query.consumer, key })),
  async load(query, loadMore) {
    const { consumer: consumerName = "", list: listId } = query;
    const { hash } = location;
    const found = /** @type {Consumer | undefined} */ (await find(pathTo("inbox/consumer", consumerName)));
    if (!found) return [empty("No such consumer: it is not declared and has no messages."), spaceHint(consumerName)];
    const list = lists.find(({ id }) => id === listId) ?? lists.find(({ id }) => found.counts[id]) ?? lists[0];
    query = { ...query, list: list.id };
    // Without this, the view would switch to another list when the counts change.
    if (list.id !== listId && location.hash === hash) history.replaceState(null, "", href("consumer", query));
    const listing = await readListing(query, [{ consumer: consumerName, list: list.id }]);
    if (!listing.done) loadMore();
    return [summary(consumerName, found), tabs(consumerName, found.counts, list.id), hint(list.about), filterForm(query),
      ...listingView(listing, query)];
  },
};

/** @type {(consumerName: Bytes, found: Consumer) => HTMLElement} */
const summary = (consumerName, found) => labelled("tiles", [
  ["Status", h("div", { class: "actions" }, status(found), actionButton((found.paused ? resume : pause)(consumerName)))],
  ["Records", count(found.counts.records)],
  ["Size", size(found.counts.bytes)],
  ["Retention", duration(found.retention_ms)],
]);

/** @type {(consumerName: Bytes, counts: Counts, current: string) => HTMLElement} */
const tabs = (consumerName, counts, current) => h("nav", { class: "tabs", "aria-label": "Messages" },
  ...lists.map(({ id, label }) => h("a",
    { href: href("consumer", { consumer: consumerName, list: id }), "aria-current": id === current && "page" },
    `${label} (${count(counts[id])})`)));
