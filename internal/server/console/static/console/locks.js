// The holders and waiters of locks.

import { get } from "./api.js";
import { bytesOf } from "./bytes.js";
import { none } from "./format.js";
import { href } from "./route.js";
import {
  badge, clientLink, clientName, empty, hint, link, name, pageSize, pager, searchForm, spaceHint, table,
} from "./widgets.js";

/** @type {Record<string, (entry: LockEntry) => Child>} */
export const lockColumns = {
  Lock: (entry) => link("locks", { prefix: `${bytesOf(entry, "name")}#` }, name(bytesOf(entry, "name"))),
  State: (entry) => (entry.held ? badge("ok", "holding") : badge("warning", "waiting")),
  "Fencing token": (entry) => link("key", { key: bytesOf(entry, "key") }, String(entry.token)),
};

/** @type {View} */
export const locks = {
  section: "locks",
  title: () => "Locks",
  search: ({ prefix }) =>
    searchForm([{ label: "Prefix", name: "prefix", value: prefix }], "Filter", (values) => href("locks", values)),
  async load({ prefix = "", after }) {
    const page = /** @type {Page & {locks: LockEntry[]}} */ (await get("locks", { prefix, after, limit: pageSize }));
    return [
      hint("Each holder is followed by its waiters, in arrival order. Only locks whose keys you may read are shown."),
      page.locks.length === 0 ? empty(after || page.next ? "No locks on this page." : "No locks to show.") : table(page.locks, {
        ...lockColumns,
        Client: (entry) => (entry.client_id ? clientLink(entry.client_id) : none),
        "Client name": (entry) => clientName(entry.client_name ?? ""),
      }),
      page.locks.length === 0 && spaceHint(prefix),
      pager(page),
    ];
  },
};
