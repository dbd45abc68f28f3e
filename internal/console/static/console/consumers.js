// The list of consumers, and one consumer with its unfinished messages and dead letters.

import { pause, pauseAll, resume, resumeAll } from "./actions.js";
import { find, get, pathTo } from "./api.js";
import { bytesOf, toLine } from "./bytes.js";
import { actionButton } from "./confirm.js";
import { h } from "./dom.js";
import { ago, count, duration, none, size } from "./format.js";
import { letterReasons, letterStatus } from "./message.js";
import { href } from "./route.js";
import {
  badge, banner, empty, hint, labelled, link, messageLink, name, pageSize, pager, preview, searchForm, spaceHint, table,
} from "./widgets.js";

/** Each list is named after its field in Counts, which for messages is also their state. */
const lists = /** @type {const} */ ([
  { id: "uncertain", label: "Uncertain", about: "The side effect may have occurred. These wait until you resolve them." },
  { id: "released", label: "Failing", about: "These wait for another delivery, after a failed attempt or an operator's retry." },
  { id: "in_progress", label: "In progress", about: "A worker has started these. If its lease has expired, it may have crashed." },
  { id: "dead_letters", label: "Dead letters", about: "These were rejected. They stay until you retry or discard them." },
]);

/** @type {(consumer: Consumer) => HTMLElement} */
const status = (consumer) => (consumer.paused ? badge("warning", "paused") : badge("ok", "active"));

/** @type {View} */
export const inbox = {
  section: "inbox",
  title: () => "Inbox",
  search: () => searchForm(
    [{ label: "Consumer", name: "consumer", required: true }, { label: "Message key (optional)", name: "key" }],
    "Look up", (values) => href(values.key ? "message" : "consumer", values)),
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
  async load({ consumer: consumerName = "", list: listId, after }) {
    const { hash } = location;
    const found = /** @type {Consumer | undefined} */ (await find(pathTo("inbox/consumer", consumerName)));
    if (!found) return [empty("No such consumer: it is not declared and has no messages."), spaceHint(consumerName)];
    const list = lists.find(({ id }) => id === listId) ?? lists.find(({ id }) => found.counts[id]) ?? lists[0];
    // Without this, the view would switch to another list when the counts change.
    if (list.id !== listId && location.hash === hash) {
      history.replaceState(null, "", href("consumer", { consumer: consumerName, list: list.id }));
    }
    const content = await (list.id === "dead_letters" ? letters(consumerName, after) : messages(consumerName, list.id, after));
    return [summary(consumerName, found), tabs(consumerName, found.counts, list.id), hint(list.about), ...content];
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

/** @type {(after: Bytes | undefined) => HTMLElement} */
const nothing = (after) => empty(after ? "No more messages." : "No messages.");

/** @type {(consumerName: Bytes, state: string, after: Bytes | undefined) => Promise<Child[]>} */
async function messages(consumerName, state, after) {
  const page = /** @type {Page & {messages: Message[]}} */ (
    await get(pathTo("inbox/messages", consumerName), { state, after, limit: pageSize }));
  return [page.messages.length === 0 ? nothing(after) : table(page.messages, {
    Message: (m) => messageLink(consumerName, bytesOf(m, "key")),
    Since: (m) => ago(m.age_ms),
    Attempts: (m) => count(m.attempts),
    Failures: (m) => count(m.failures),
    "Last error": (m) => preview(m.last_error),
    "Downstream key": (m) => (m.downstream_key ? h("code", {}, m.downstream_key) : none),
  }), pager(page)];
}

/** @type {(consumerName: Bytes, after: Bytes | undefined) => Promise<Child[]>} */
async function letters(consumerName, after) {
  const page = /** @type {LetterPage} */ (
    await get(pathTo("inbox/dead-letters", consumerName), { after, limit: pageSize }));
  return [page.dead_letters.length === 0 ? nothing(after) : table(page.dead_letters, {
    Message: (d) => messageLink(consumerName, bytesOf(d, "key")),
    Status: letterStatus,
    Reason: (d) => preview(letterReasons[d.reason]),
    Error: (d) => preview(d.text),
    Deliveries: (d) => count(d.count),
    "Last delivery": (d) => ago(d.last_ms),
  }), pager(page)];
}
