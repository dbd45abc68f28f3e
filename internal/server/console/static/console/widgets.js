// The building blocks that views share.

import { fromText, toLine, toText, visible } from "./bytes.js";
import { h } from "./dom.js";
import { none } from "./format.js";
import { currentRoute, href, parseQuery } from "./route.js";

/** Lists show one page at a time, so the size of the document does not depend on their length. */
export const pageSize = "50";
const previewLength = 120;

/** @type {(view: string, query: Query, ...content: Child[]) => HTMLElement} */
export const link = (view, query, ...content) => h("a", { href: href(view, query) }, ...content);

/** @type {(bytes: Bytes) => HTMLElement} */
export const name = (bytes) => h("code", {}, toLine(bytes));

/** @type {(consumer: Bytes, key: Bytes) => HTMLElement} */
export const messageLink = (consumer, key) => link("message", { consumer, key }, name(key));

/** @type {(id: string) => HTMLElement} */
export const clientLink = (id) => link("client", { id }, id);

/**
 * Never shortened, because the instances of a program differ only at the end of their names.
 * @type {(text: string) => HTMLElement}
 */
export const clientName = (text) => h("span", { class: "text" }, visible(text) || none);

/** @type {(bytes: Bytes) => Child} */
export const block = (bytes) => (bytes ? h("pre", { tabindex: 0 }, toText(bytes)) : "(empty)");

/**
 * Free text in a table cell. Unlike other cells, it wraps.
 * @type {(text: string) => HTMLElement}
 */
export const preview = (text) =>
  h("span", { class: "text" }, visible(text.length > previewLength ? `${text.slice(0, previewLength)}…` : text) || none);

/** @type {(...content: Child[]) => HTMLElement} */
export const empty = (...content) => h("p", { class: "empty" }, ...content);

/** @type {(...content: Child[]) => HTMLElement} */
export const hint = (...content) => h("p", { class: "hint" }, ...content);

/** @type {(level: Level, text: string) => HTMLElement} */
export const badge = (level, text) => h("span", { class: `badge ${level}` }, text);

/** @type {(level: Level, ...content: Child[]) => HTMLElement} */
export const banner = (level, ...content) => h("div", { class: `banner ${level}` }, ...content);

/** @type {(title: string, ...content: Child[]) => HTMLElement} */
export const section = (title, ...content) => h("section", {}, h("h2", {}, title), ...content);

/**
 * Lists labelled values, except for those that are false or empty.
 * @param {"tiles" | "facts"} layout
 * @param {[string, Child][]} values
 * @returns {HTMLElement}
 */
export function labelled(layout, values) {
  return h("dl", { class: layout },
    ...values.map(([label, value]) => Boolean(value) && h("div", {}, h("dt", {}, label), h("dd", {}, value))));
}

/**
 * @template T
 * @param {T[]} items
 * @param {Record<string, (item: T) => Child>} columns The first one identifies the row.
 * @returns {HTMLElement}
 */
export function table(items, columns) {
  const cells = Object.entries(columns);
  /** @type {(item: T) => HTMLElement} */
  const row = (item) => h("tr", {}, ...cells.map(([label, cell], i) =>
    i ? h("td", { "data-label": label }, h("span", {}, cell(item))) : h("th", { scope: "row" }, cell(item))));
  return h("table", {},
    h("thead", {}, h("tr", {}, ...cells.map(([label]) => h("th", { scope: "col" }, label)))),
    h("tbody", {}, ...items.map(row)));
}

/**
 * Links to the first and the next page of the current view.
 * @param {Page} page
 * @param {string[]} cursors The parameters, in both the API and the console, at which a page starts.
 * @returns {Child}
 */
export function pager(page, cursors = ["after"]) {
  const { name: view, query } = currentRoute();
  /** @type {(start: Query) => Query} */
  const at = (start) => ({ ...query, ...Object.fromEntries(cursors.map((cursor) => [cursor, start[cursor]])) });
  const links = [
    cursors.some((cursor) => query[cursor]) && link(view, at({}), "First page"),
    page.next !== undefined && link(view, at(parseQuery(page.next)), "Next page"),
  ];
  return links.some(Boolean) && h("nav", { class: "pager", "aria-label": "Pages" }, ...links);
}

/**
 * @typedef {{label: string, name: string, value?: Bytes | undefined, required?: boolean, options?: string[],
 *   placeholder?: string, pattern?: string}} Field
 */

/** @type {(field: Field) => HTMLInputElement | HTMLSelectElement} */
function control({ value = "", required, options, placeholder, pattern }) {
  if (options) {
    return h("select", {}, ...["", ...options].map((option) => h("option", { value: option, selected: option === value }, option || "any")));
  }
  return h("input", {
    value: toLine(value), required, placeholder, pattern, autocomplete: "off", autocapitalize: "off", spellcheck: "false",
  });
}

/**
 * @param {Field[]} fields
 * @param {string} action
 * @param {(values: Query) => string} target Returns the URL to open.
 * @returns {HTMLElement}
 */
export function searchForm(fields, action, target) {
  const inputs = fields.map((field) => ({ ...field, element: control(field) }));
  const form = h("form", { role: "search" },
    ...inputs.map(({ label, element }) => h("label", {}, label, element)), h("button", {}, action));
  form.onsubmit = (event) => {
    event.preventDefault();
    const before = location.hash;
    // An unedited value may contain escapes, so it keeps its original bytes.
    location.hash = target(Object.fromEntries(inputs.map(({ name, value, element }) =>
      [name, element.value === toLine(value ?? "") ? value : fromText(element.value)])));
    if (location.hash === before) dispatchEvent(new Event("console:changed")); // The browser reports no navigation.
  };
  return form;
}

/**
 * Points out spaces that were probably copied together with a name.
 * @param {Bytes[]} names
 * @returns {Child}
 */
export const spaceHint = (...names) =>
  names.some((n) => /^[ \t]|[ \t]$/.test(n)) && hint("The name starts or ends with a space. Names must match exactly.");
