// Shows a listing: its filter, its groups of errors, and one page of its rows.

import { bulkButtons } from "./bulkactions.js";
import { fromText, toLine } from "./bytes.js";
import { h } from "./dom.js";
import { filterNames, letterStatuses, timePattern } from "./filter.js";
import { count, none, plural, utc, when } from "./format.js";
import { letterReasons, letterStatus } from "./message.js";
import { currentRoute, href } from "./route.js";
import { banner, empty, hint, link, messageLink, name, pageSize, pager, preview, searchForm, table } from "./widgets.js";

/** @typedef {import("./listing.js").Listing} Listing */

const maxGroups = 10;

/** Each list is named after its field in Counts. */
export const lists = /** @type {const} */ ([
  { id: "uncertain", label: "Uncertain", about: "The side effect may have occurred. These wait until you resolve them. " +
    "To resolve many, save the output of 'kvclient inbox list CONSUMER --key-list', check each message downstream, " +
    "and run 'kvclient inbox resolve CONSUMER --keys-from FILE' for those that have the same verdict." },
  { id: "released", label: "Failing", about: "These wait for another delivery, after a failed attempt or an operator's retry." },
  { id: "in_progress", label: "In progress", about: "A worker has started these. If its lease has expired, it may have crashed." },
  { id: "stopped", label: "Stopped", about: "An operator has stopped these. Workers hold them until you resolve or unstop them." },
  { id: "dead_letters", label: "Dead letters", about: "These were rejected, or another message had their key. Open one to see its remedies." },
]);

/** @type {Record<string, string>} */
export const filterLabels = {
  find: "Key prefix or downstream key", request: "Idempotency-Key",
  error: "Error contains", status: "Status", from: "From (UTC)", before: "Before (UTC)",
};

/** @type {(query: Query) => HTMLElement} */
export function filterForm(query) {
  const { consumer, list, order } = query;
  const fields = filterNames.filter((field) => field !== "status" || list === "dead_letters").map((field) => ({
    label: filterLabels[field] ?? field, name: field, value: query[field],
    ...(field === "status" && { options: letterStatuses }),
    ...((field === "from" || field === "before") && { placeholder: "YYYY-MM-DD hh:mm", pattern: timePattern.source }),
  }));
  const form = searchForm(fields, "Filter", (values) => href("consumer", { consumer, list, order, ...values }));
  return Object.assign(form, { id: "filter", ariaLabel: "Filter" });
}

/** @type {(changes: Query, ...content: Child[]) => HTMLElement} */
function sameView(changes, ...content) {
  const { name: view, query } = currentRoute();
  return link(view, { ...query, start: "", ...changes }, ...content);
}

/**
 * A group's value in the URL. Its prefix keeps the group without an error distinct from no group.
 * @type {(pattern: string) => Bytes}
 */
const groupID = (pattern) => fromText(`~${pattern}`);

/** @type {(pattern: string) => HTMLElement} */
const patternText = (pattern) => preview(pattern || "(no error text)");

/** @type {(row: Row) => string} */
const timeOf = (row) => when(row.at, row.ageMs);

/**
 * Reports whether the listing is complete and current.
 * @type {(listing: Listing) => HTMLElement}
 */
export function completeness(listing) {
  const reload = h("button", { type: "button" }, "Read again");
  reload.onclick = () => dispatchEvent(new Event("console:changed"));
  const found = count(listing.rows.length);
  return h("div", {},
    !listing.done && banner("warning", `Still reading. The list is partial, with ${found} so far.`),
    listing.partial && banner("warning", `The list is partial: more than these ${found} match. Groups, order and ` +
      "actions cover only these. Narrow the filter to reach the others."),
    listing.undated > 0 && banner("warning", `The time filter leaves out ${count(listing.undated)} whose time is unknown.`),
    listing.done && !listing.live &&
      h("div", { class: "actions" }, hint(`This list was read at ${utc(listing.startedAt)}, and does not refresh.`), reload));
}

/** @type {(listing: Listing) => Child} */
function groupTable({ groups }) {
  const largest = [...groups.values()].sort((a, b) => b.count - a.count).slice(0, maxGroups);
  const others = groups.size - largest.length;
  return largest.some((group) => group.pattern) && h("div", { class: "groups" },
    table(largest, {
      "Error, with # for IDs and numbers": (g) => sameView({ group: groupID(g.pattern) }, patternText(g.pattern)),
      Count: (g) => count(g.count),
      Oldest: (g) => timeOf(g.oldest),
      Newest: (g) => timeOf(g.newest),
    }),
    others > 0 && hint(`The table omits ${plural(others, "smaller group")}. Filter by error text to see more.`));
}

/** @type {Record<string, (row: Row) => Child>} */
const letterColumns = {
  Status: ({ letter }) => letter && letterStatus(letter),
  Reason: ({ letter }) => letter && preview(letterReasons[letter.reason]),
  Error: (row) => preview(row.error),
  Deliveries: ({ letter }) => count(letter?.count ?? 0),
  "Last delivery": timeOf,
};

/** @type {Record<string, (row: Row) => Child>} */
const messageColumns = {
  Since: timeOf,
  Attempts: ({ message }) => count(message?.attempts ?? 0),
  Failures: ({ message }) => count(message?.failures ?? 0),
  "Lost grants": ({ message }) => count(message?.lost_grants ?? 0),
  Crashes: ({ message }) => count(message?.crashes ?? 0),
  "Last error": (row) => preview(row.error),
  "Downstream key": ({ message }) => (message?.downstream_key ? h("code", {}, message.downstream_key) : none),
};

/** @type {Record<string, (row: Row) => Child>} */
const stoppedColumns = {
  Stopped: timeOf,
  Reason: ({ message }) => preview(message?.stop_reason ?? ""),
  State: ({ message }) => message?.state.replace("_", " "),
  "Last error": (row) => preview(row.error),
};

/**
 * One page of the rows, which are oldest first.
 * @param {Row[]} rows
 * @param {Query} query
 * @param {boolean} newestFirst
 * @param {Record<string, (row: Row) => Child>} columns
 * @returns {Child[]}
 */
export function rowPage(rows, query, newestFirst, columns) {
  const start = Math.max(0, Math.floor(Number(query.start)) || 0);
  const end = start + Number(pageSize);
  const shown = (newestFirst ? rows.toReversed() : rows).slice(start, end);
  return [
    shown.length === 0 ? empty(start ? "No more messages." : "No messages.") :
      table(shown, { Message: (row) => messageLink(row.consumer, row.key), ...columns }),
    pager(end < rows.length ? { next: `?start=${end}` } : {}, ["start"]),
  ];
}

/** @type {(listing: Listing, query: Query, pattern: string | undefined) => [string, Child][]} */
const describeSelection = (listing, query, pattern) => [
  ["Consumer", name(query.consumer ?? "")],
  ...Object.entries(filterLabels).map(([field, label]) => /** @type {[string, Child]} */ ([label, toLine(query[field] ?? "")])),
  ["Error group", pattern !== undefined && patternText(pattern)],
  ["Read at", utc(listing.startedAt)],
  ["Partial", listing.partial && "More dead letters match. Narrow the filter, or repeat the action with the status waiting."],
];

/** @type {(listing: Listing, query: Query) => Child[]} */
export function listingView(listing, query) {
  const letters = query.list === "dead_letters";
  const pattern = query.group ? [...listing.groups.keys()].find((p) => groupID(p) === query.group) : undefined;
  const rows = query.group ? listing.rows.filter((row) => row.pattern === pattern) : listing.rows;
  const newestFirst = query.order ? query.order === "newest" : letters;
  const filtered = filterNames.some((field) => query[field]) || Boolean(query.group);
  const columns = query.list === "stopped" ? stoppedColumns : messageColumns;
  const unfiltered = Object.fromEntries([...filterNames, "group"].map((field) => [field, ""]));
  return [
    completeness(listing),
    h("div", {}, query.group ? pattern !== undefined && hint("Error group: ", patternText(pattern)) : groupTable(listing)),
    h("div", { class: "footer" },
      h("p", { class: "selection" },
        h("strong", {}, `${plural(rows.length, letters ? "dead letter" : "message")}, ${newestFirst ? "newest" : "oldest"} first`),
        sameView({ order: newestFirst ? "oldest" : "newest" }, newestFirst ? "Show oldest first" : "Show newest first"),
        filtered && sameView(unfiltered, "Clear the filter")),
      letters && listing.done && rows.length > 0 && bulkButtons(rows, describeSelection(listing, query, pattern))),
    ...rowPage(rows, query, newestFirst, letters ? letterColumns : columns),
  ];
}
