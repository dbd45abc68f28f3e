// Shows the view that the URL names, and keeps it up to date.

import { ApiError, get, hasToken, setToken } from "./console/api.js";
import { visible } from "./console/bytes.js";
import { client } from "./console/client.js";
import { clients } from "./console/clients.js";
import { lastCluster, readCluster } from "./console/cluster.js";
import { consumer, inbox } from "./console/consumers.js";
import { byId, h, patch } from "./console/dom.js";
import { describeDelay, describeFailure, readableInstead, signInForm } from "./console/failure.js";
import { findMessages } from "./console/find.js";
import { key, keys } from "./console/keys.js";
import { forgetListing } from "./console/listing.js";
import { locks } from "./console/locks.js";
import { message } from "./console/message.js";
import { overview } from "./console/overview.js";
import { currentRoute } from "./console/route.js";
import { empty } from "./console/widgets.js";

const defaultRefreshMs = 2000;
/** Long before a request times out, the page should stop looking live. */
const slowMs = 4000;
const views = new Map(Object.entries({
  "": overview, inbox, consumer, find: findMessages, message, keys, key, clients, client, locks,
}));

/** @type {View} */
const notFound = {
  section: "overview",
  title: () => "Page not found",
  load: () => Promise.resolve([empty("The console has no page at this address.")]),
};

/** Cancelled by the next refresh, so that a late response never replaces a newer one. */
let refreshing = new AbortController();
/** @type {Date | undefined} */
let loadedAt;
/**
 * By URL. The browser cannot restore them itself, because the content arrives later.
 * @type {Map<string, number>}
 */
const scrollPositions = new Map();

function navigate() {
  const { name, query } = currentRoute();
  const view = views.get(name) ?? notFound;
  for (const link of document.querySelectorAll("header nav a")) {
    link.ariaCurrent = link.id === view.section ? "page" : null;
  }
  document.querySelector("dialog")?.close();
  document.title = `${view.title(query)} · kvonce`;
  byId("sign-out").hidden = !hasToken();
  byId("heading").replaceChildren(h("div", {},
    view.trail && h("nav", { class: "trail", "aria-label": "Breadcrumb" }, ...view.trail(query)),
    h("h1", { id: "title", tabindex: "-1" }, view.title(query)),
    view.search?.(query)));
  byId("problem").replaceChildren();
  byId("notice").replaceChildren();
  byId("content").replaceChildren(empty("Loading…"));
  loadedAt = undefined;
  void refresh();
}

async function refresh() {
  refreshing.abort();
  const { signal } = (refreshing = new AbortController());
  const { name, query } = currentRoute();
  const view = views.get(name) ?? notFound;
  const slow = setTimeout(() => {
    if (!signal.aborted && !byId("problem").hasChildNodes()) patch(byId("problem"), [describeDelay(loadedAt)]);
  }, slowMs);
  let delayMs = view.refreshMs ?? defaultRefreshMs;
  try {
    const content = await view.load(query, () => (delayMs = 0));
    if (signal.aborted) return;
    show(content);
  } catch (error) {
    const readable = await readableInstead(error);
    if (signal.aborted || !showFailure(error, readable)) return;
  } finally {
    clearTimeout(slow);
  }
  setTimeout(() => {
    if (!signal.aborted && !document.hidden) void refresh();
  }, delayMs);
}

/** @param {Child[]} content */
function show(content) {
  const cluster = lastCluster();
  patch(byId("cluster"), [cluster && `cluster ${cluster.cluster_name}, node ${cluster.node}`]);
  patch(byId("problem"), []);
  patch(byId("content"), content);
  if (!loadedAt) scrollTo(0, scrollPositions.get(location.href) ?? 0);
  loadedAt = new Date();
  showUser();
}

/**
 * The request for the user of the current credentials, unless it has failed.
 * @type {Promise<unknown> | undefined}
 */
let userRequest;

function forgetUser() {
  userRequest = undefined;
  patch(byId("user"), []);
}

function showUser() {
  if (userRequest) return;
  const mine = (userRequest = get("whoami"));
  mine.then((body) => {
    const { user } = /** @type {{user: string}} */ (body);
    if (userRequest === mine) patch(byId("user"), [user && `Signed in as ${visible(user)}`]);
  }, () => {
    if (userRequest === mine) forgetUser();
  });
}

/**
 * @param {unknown} error
 * @param {Readable[]} readable
 * @returns {boolean} Whether to try again. A denied request is not repeated, since each is audited.
 */
function showFailure(error, readable) {
  const status = error instanceof ApiError ? error.status : undefined;
  const permanent = status !== undefined && status >= 400 && status < 500;
  if (permanent) loadedAt = undefined;
  if (status === 401) forgetUser();
  if (status === 403) showUser();
  patch(byId("problem"), [describeFailure(error, loadedAt, readable)]);
  if (!loadedAt) patch(byId("content"), [(status === 401 || status === 403) && signInForm(start)]);
  return !permanent;
}

function start() {
  forgetUser();
  forgetListing();
  navigate();
  // The other views use it only for the header and for links to other nodes, and work without it.
  if (currentRoute().name !== "") readCluster().catch(() => undefined);
}

history.scrollRestoration = "manual";
addEventListener("hashchange", ({ oldURL }) => {
  scrollPositions.set(oldURL, scrollY);
  navigate();
  byId("title").focus();
});
addEventListener("console:changed", () => {
  forgetListing();
  void refresh();
});
document.addEventListener("visibilitychange", () => {
  if (!document.hidden) void refresh();
});
byId("sign-out").addEventListener("click", () => {
  setToken("");
  location.reload(); // also drops the data in memory
});
start();
