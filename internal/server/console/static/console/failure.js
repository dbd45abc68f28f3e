// What the console shows when a view cannot load.

import { ApiError, get, hasToken, setToken } from "./api.js";
import { bytesOf, toLine, visible } from "./bytes.js";
import { lastCluster } from "./cluster.js";
import { h } from "./dom.js";
import { utc } from "./format.js";
import { banner, hint, link, name } from "./widgets.js";

/** @type {(loadedAt: Date | undefined) => Child} */
const staleness = (loadedAt) => loadedAt && `The data below is from ${utc(loadedAt.getTime())}.`;

/** @type {(level: Level, title: string, ...details: Child[]) => HTMLElement} */
const report = (level, title, ...details) =>
  banner(level, h("strong", {}, title), ...details.map((detail) => Boolean(detail) && h("p", {}, detail)));

/** @type {(loadedAt: Date | undefined) => HTMLElement} */
export const describeDelay = (loadedAt) =>
  report("warning", "Waiting for this node to respond", staleness(loadedAt), otherNodes());

/**
 * @param {unknown} error
 * @param {Date | undefined} loadedAt When the content that stays on screen was loaded.
 * @param {Readable[]} readable What the user may open instead, if the request was denied.
 * @returns {HTMLElement}
 */
export function describeFailure(error, loadedAt, readable) {
  const stale = staleness(loadedAt);
  if (!(error instanceof ApiError)) return report("warning", "Console error; the cluster may be healthy", String(error), stale);
  const detail = visible(error.message);
  if (error.status === 0) return report("critical", "This node is unreachable", "Retrying…", stale, otherNodes());
  if (error.status === 401) return report("warning", "Sign in required", hasToken() && detail);
  if (error.status === 403) return report("warning", "Permission denied", detail, readableLinks(readable));
  if (error.code === "NO_SUCH_PATH") {
    return report("warning", "This node is too old for this page", "Upgrade the node, or use one that is upgraded.", otherNodes());
  }
  if (error.status < 500) return report("warning", "The request was rejected", detail);
  return report("critical", "This node cannot serve the request", detail, "Retrying…", stale, otherNodes());
}

/**
 * @param {unknown} error
 * @returns {Promise<Readable[]>} The keys and consumers that the user may read, if the error is a denial.
 */
export async function readableInstead(error) {
  if (!(error instanceof ApiError) || error.status !== 403) return [];
  const caller = /** @type {{readable?: Readable[]}} */ (await get("whoami").catch(() => ({})));
  return caller.readable ?? [];
}

/** @type {(readable: Readable[]) => Child} */
const readableLinks = (readable) =>
  readable.length > 0 && h("span", {}, "You may read:", ...readable.flatMap((item) => [" ", readableLink(item)]));

/** @type {(item: Readable) => HTMLElement} */
function readableLink(item) {
  const text = bytesOf(item, "name");
  if (item.space === "keys") {
    return item.prefix ? link("keys", { prefix: text }, `${toLine(text)}*`) : link("key", { key: text }, toLine(text));
  }
  if (!item.prefix) return link("consumer", { consumer: text }, toLine(text));
  // Consumers cannot be listed by prefix, so the user must enter a name in the inbox.
  return link("inbox", {}, "consumers named ", name(`${text}*`));
}

/** @returns {Child} Links to the same view on the other members. */
function otherNodes() {
  const cluster = lastCluster();
  const links = (cluster?.nodes ?? []).flatMap(({ id, http }) =>
    http && id !== cluster?.node ? [" ", h("a", { href: `${location.protocol}//${http}/${location.hash}` }, id)] : []);
  return links.length > 0 && h("span", {}, "Open this page on another node:", ...links);
}

/**
 * @param {() => void} signedIn
 * @returns {HTMLElement}
 */
export function signInForm(signedIn) {
  if (!isSecureContext) return hint("To sign in, open this page over HTTPS, which protects your token.");
  const input = h("input", {
    type: "password", autocomplete: "off", required: true, pattern: "\\s*[!-~]+\\s*",
    title: "A token contains only ASCII characters and no spaces.",
  });
  const form = h("form", {}, h("label", {}, "Token", input), h("button", { class: "primary" }, "Sign in"),
    hint("Create one with ", h("code", {}, "kvclient token create"), ". This tab keeps it until you sign out."));
  form.onsubmit = (event) => {
    event.preventDefault();
    setToken(input.value.trim());
    signedIn();
  };
  return form;
}
