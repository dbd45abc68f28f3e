// The read-only key browser.

import { find, get, pathTo } from "./api.js";
import { bytesOf, toLine } from "./bytes.js";
import { h } from "./dom.js";
import { count, duration, none, size } from "./format.js";
import { href } from "./route.js";
import { block, empty, hint, labelled, link, name, pageSize, pager, preview, searchForm, spaceHint, table } from "./widgets.js";

// Polling one page costs the same however busy the prefix is, whereas a watch would send every change.
const refreshMs = 1000;

/** @type {(kv: KeyValue) => string} */
function ttl(kv) {
  if (kv.ephemeral) return "ephemeral";
  return kv.ttl_ms ? duration(kv.ttl_ms) : none;
}

/**
 * Links to each prefix of a key that ends in a slash.
 * @param {Bytes} path
 * @returns {Child[]}
 */
function prefixLinks(path) {
  const segments = path.match(/[^/]*\//g) ?? [];
  return [link("keys", {}, "All keys"),
    ...segments.map((segment, i) => link("keys", { prefix: segments.slice(0, i + 1).join("") }, toLine(segment)))];
}

/** @type {View} */
export const keys = {
  section: "keys",
  refreshMs,
  title: () => "Keys",
  trail: ({ prefix }) => (prefix ? prefixLinks(prefix) : []),
  search: ({ prefix }) =>
    searchForm([{ label: "Prefix", name: "prefix", value: prefix }], "Browse", (values) => href("keys", values)),
  async load({ prefix = "", start }) {
    const page = /** @type {Page & {keys: KeyValue[]}} */ (await get("kv", { prefix, start, limit: pageSize }));
    if (page.keys.length === 0) {
      const text = prefix ? "No keys with this prefix." : "No keys.";
      return [empty(start ? "No more keys." : text), spaceHint(prefix), pager(page, ["start"])];
    }
    return [table(page.keys, {
      Key: (kv) => link("key", { key: bytesOf(kv, "key") }, name(bytesOf(kv, "key"))),
      Value: (kv) => h("code", {}, preview(toLine(bytesOf(kv, "value")) || "(empty)")),
      Revision: (kv) => String(kv.mod_revision),
      TTL: ttl,
    }), pager(page, ["start"])];
  },
};

/** @type {View} */
export const key = {
  section: "keys",
  refreshMs,
  title: (query) => toLine(query.key ?? "") || "Key",
  trail: (query) => prefixLinks(query.key ?? ""),
  async load(query) {
    const kv = /** @type {KeyValue | undefined} */ (await find(pathTo("kv", query.key ?? "")));
    if (!kv) return [empty("This key does not exist."), spaceHint(query.key ?? "")];
    const value = bytesOf(kv, "value");
    return [labelled("facts", [
      ["Value", block(value)],
      ["Size", size(value.length)],
      ["Revision", String(kv.mod_revision)],
      ["Created at revision", String(kv.create_revision)],
      ["Writes", count(kv.version)],
      ["TTL", ttl(kv)],
    ]), kv.ephemeral && hint("This key is deleted when its client closes or expires.")];
  },
};
