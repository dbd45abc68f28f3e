// What the registry knows about one client, before and after it expires.

import { get } from "./api.js";
import { bytesOf, toLine } from "./bytes.js";
import { duration, size } from "./format.js";
import { lockColumns } from "./locks.js";
import { badge, clientName, empty, hint, labelled, link, name, pageSize, pager, preview, section, table } from "./widgets.js";

/** @type {Partial<Record<string, string>>} */
const stateHints = {
  restored: "This client registered before the cluster was restored. The backup has no record of its later requests.",
  unknown: "The cluster has no record of this ID. It was never issued, its client closed cleanly, or its tombstone was deleted.",
};

/** @type {(item: {outcome: string}) => string} */
const outcome = (item) => item.outcome.replace("_", " ");

/** @type {(verdict: Verdict) => string} */
function sequences({ from, to }) {
  if (to === undefined) return `${from} and later`;
  return from === to ? from : `${from} to ${to}`;
}

/** @type {(c: ClientDetails) => HTMLElement} */
const facts = (c) => labelled("facts", [
  ["State", badge(c.state === "registered" ? "ok" : "warning", c.state)],
  ["Name", c.name && clientName(c.name)],
  ["User", c.user && preview(c.user)],
  ["First outstanding", c.first_outstanding],
  ["Idle", c.idle_ms !== undefined && duration(c.idle_ms)],
  ["Expires in", c.ttl_ms !== undefined && duration(c.ttl_ms - (c.idle_ms ?? 0))],
]);

/** @type {View} */
export const client = {
  section: "clients",
  title: ({ id = "" }) => `Client ${toLine(id)}`,
  trail: () => [link("clients", {}, "All clients")],
  async load({ id, after_sequence, after_key }) {
    const c = /** @type {ClientDetails} */ (await get("clients/show", { id, after_sequence, after_key, limit: pageSize }));
    const nothing = after_sequence || after_key || c.next ? "None on this page." : "None to show.";
    /** @type {typeof table} */
    const rows = (items, columns) => (items.length > 0 ? table(items, columns) : empty(nothing));
    const registered = c.state === "registered";
    return [
      facts(c),
      stateHints[c.state] && hint(stateHints[c.state]),
      c.first_outstanding && hint(
        "Applied means that the cluster executed the request; a comparison or a message in it may still have failed."),
      registered && section("Stored responses",
        hint("The outcome of a request without a stored response is unknown: it may be acknowledged or still in flight."),
        rows(c.responses, { Sequence: (r) => r.sequence, Outcome: outcome, Size: (r) => size(r.bytes), Term: (r) => String(r.term) })),
      !registered && section("Outcomes of its requests",
        c.first_outstanding && hint("Only the client knows the outcomes below its first outstanding sequence number. " +
          "If a request was not applied, its program may have sent it again under a new client ID."),
        rows(c.verdicts, { Sequence: sequences, Outcome: outcome })),
      (registered || c.locks.length > 0) && section("Locks",
        hint("Only locks whose keys you may read are shown. The libraries hold locks under a separate client ID."),
        rows(c.locks, lockColumns)),
      (registered || c.ephemeral_keys.length > 0) && section("Ephemeral keys",
        hint("Only keys that you may read are shown."),
        rows(c.ephemeral_keys, { Key: (k) => link("key", { key: bytesOf(k, "key") }, name(bytesOf(k, "key"))) })),
      pager(c, ["after_sequence", "after_key"]),
    ];
  },
};
