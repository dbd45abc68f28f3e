// What the console shows when a view cannot load.

import { ApiError, hasToken, setToken } from "./api.js";
import { visible } from "./bytes.js";
import { lastCluster } from "./cluster.js";
import { h } from "./dom.js";
import { utc } from "./format.js";
import { banner, hint } from "./widgets.js";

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
 * @returns {HTMLElement}
 */
export function describeFailure(error, loadedAt) {
  const stale = staleness(loadedAt);
  if (!(error instanceof ApiError)) return report("warning", "Console error; the cluster may be healthy", String(error), stale);
  const detail = visible(error.message);
  if (error.status === 0) return report("critical", "This node is unreachable", "Retrying…", stale, otherNodes());
  if (error.status === 401) return report("warning", "Sign in required", hasToken() && detail);
  if (error.status === 403) return report("warning", "Permission denied", detail);
  if (error.code === "NO_SUCH_PATH") {
    return report("warning", "This node is too old for this page", "Upgrade the node, or use one that is upgraded.", otherNodes());
  }
  if (error.status < 500) return report("warning", "The request was rejected", detail);
  return report("critical", "This node cannot serve the request", detail, "Retrying…", stale, otherNodes());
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
