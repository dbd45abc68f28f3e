// One message: its record, its dead letters, and what an operator can do about them.

import { discard, resolutions, retry, stop, unstop } from "./actions.js";
import { find, get, pathTo } from "./api.js";
import { bytesOf, fromText, toLine, visible } from "./bytes.js";
import { actionButton } from "./confirm.js";
import { h } from "./dom.js";
import { retriable, statusOf } from "./filter.js";
import { count, duration, parseTime, size, when } from "./format.js";
import {
  badge, banner, block, empty, hint, labelled, link, messageLink, name, pager, section, spaceHint,
} from "./widgets.js";

export const letterReasons = {
  key_conflict: "Another message already had this key",
  rejected: "Rejected by a worker",
  resolved: "Rejected by an operator",
};

/** @type {Partial<Record<string, Level>>} */
const stateLevels = { uncertain: "warning", released: "warning", dead: "critical" };

/** @type {(letter: DeadLetter) => HTMLElement} */
export function letterStatus(letter) {
  const status = statusOf(letter);
  return badge(status === "waiting" ? "critical" : "ok", status);
}

/** @type {View} */
export const message = {
  section: "inbox",
  title: ({ key = "" }) => toLine(key) || "Message",
  trail: ({ consumer = "" }) => [link("inbox", {}, "Inbox"), link("consumer", { consumer }, toLine(consumer) || "Consumer")],
  async load({ consumer = "", key = "", after }) {
    const [record, page, owner] = /** @type {[Message | undefined, LetterPage, Consumer | undefined]} */ (await Promise.all([
      find(pathTo("inbox/message", consumer, key)),
      get(pathTo("inbox/dead-letters", consumer, key), { after, limit: "10" }),
      find(pathTo("inbox/consumer", consumer)),
    ]));
    return [
      h("div", {}, owner?.paused && banner("warning", "This consumer is paused, so deliveries are not processed.")),
      h("div", {}, record?.stopped && stopPanel(consumer, key, record)),
      h("div", {}, record && resolvable(record) && resolvePanel(consumer, key, record)),
      record && hasRecord(record) ? facts(record) : empty("No record of this message. It was not accepted, has expired, or was lost in a restore." +
        " This does not prove that it did not run."),
      !record && spaceHint(consumer, key),
      !record && hint(link("find", { consumer, request: key }, "Search for it as an Idempotency-Key")),
      h("div", { class: "actions" }, !record?.stopped && !finished(record) && actionButton(stop(consumer, key))),
      ...page.dead_letters.map((letter) => deadLetter(consumer, key, letter)),
      pager(page),
    ];
  },
};

/** @type {(record: Message | undefined) => boolean} */
const finished = (record) => ["completed", "stale", "dead"].includes(record?.state ?? "");

/** @type {(record: Message) => boolean} */
const resolvable = (record) => record.state === "uncertain" || (Boolean(record.stopped) && !finished(record));

/**
 * A message can be stopped before its first delivery.
 * @type {(record: Message) => boolean}
 */
const hasRecord = (record) => record.state !== "unrecorded";

/** @type {(consumer: Bytes, key: Bytes, record: Message) => HTMLElement} */
const stopPanel = (consumer, key, record) => banner("warning",
  h("strong", {}, "An operator has stopped this message"),
  h("p", {}, `Stopped: ${when(parseTime(record.stopped_at), 0)}`),
  record.stop_reason && h("p", {}, `Reason: ${visible(record.stop_reason)}`),
  h("div", { class: "actions" }, actionButton(unstop(consumer, key, record))));

/**
 * The fencing token with which this tab first showed each uncertain message. An operator who returns
 * from the downstream system must learn that a refresh has brought in a later attempt.
 * @type {Map<string, number>}
 */
const firstFences = new Map();

/** @type {(consumer: Bytes, key: Bytes, record: Message) => HTMLElement} */
function resolvePanel(consumer, key, record) {
  const id = JSON.stringify([consumer, key]);
  if (!firstFences.has(id)) firstFences.set(id, record.fence);
  const warning = firstFences.get(id) !== record.fence &&
    "It was attempted again after you first opened it. Check the downstream system again.";
  const leased = record.lease_ms > 0;
  const maybeSent = record.state === "uncertain" || record.maybe_sent || record.external;
  return banner("warning",
    h("strong", {}, maybeSent ? "The side effect may have occurred" : "Unstop it, or decide its outcome"),
    maybeSent && h("p", {}, "Look up the downstream key in the downstream system, then record what you found. If the handler " +
      "uses step keys, look up each of them: the downstream key, a hyphen and the step name. If only some steps " +
      "occurred, finish the others and resolve it as applied, or undo them and reject it."),
    h("p", {}, warning && h("strong", {}, warning)),
    h("div", { class: "actions" }, ...resolutions(consumer, key, record, warning).map((action) => actionButton(action, leased))),
    leased && h("p", {}, `A worker may still finish it. You can resolve it when the lease ends, in ${duration(record.lease_ms + 999)}.`));
}

/** @type {(record: Message) => HTMLElement} */
function facts(record) {
  const entity = bytesOf(record, "entity");
  return labelled("facts", [
    ["State", badge(stateLevels[record.state] ?? "ok", record.state.replace("_", " "))],
    ["Downstream key", record.downstream_key && h("code", {}, record.downstream_key)],
    ["Since", when(parseTime(record.since), record.age_ms)],
    ["First seen or last retried", when(parseTime(record.created_at), record.known_ms)],
    ["Attempts", count(record.attempts)],
    ["Failures", count(record.failures)],
    ["Lost grants", record.lost_grants ? `${count(record.lost_grants)} (leases that expired without a result)` : ""],
    ["Crashes", record.crashes ? `${count(record.crashes)} (lost grants while it ran alone)` : ""],
    ["Last error", record.last_error && block(fromText(record.last_error))],
    ["Lease ends", record.state === "in_progress" && (record.lease_ms ? `in ${duration(record.lease_ms)}` : "expired")],
    ["May have been sent", record.maybe_sent && "yes"],
    ["Comparison", record.compare_failed && "failed, so only the transaction's else branch ran"],
    ["Result", record.state === "completed" && (record.result_gone ? "(expired)" : block(bytesOf(record, "result")))],
    ["Entity", entity && h("span", {}, name(entity), `, sequence ${record.sequence}`)],
    ["Correlation ID", visible(record.correlation_id)],
    ["Fingerprint", record.fingerprint && h("code", {}, record.fingerprint)],
  ]);
}

/** @type {(consumer: Bytes, key: Bytes, letter: DeadLetter) => HTMLElement} */
function deadLetter(consumer, key, letter) {
  const [payload, redrivenAs] = [bytesOf(letter, "payload"), bytesOf(letter, "redriven_as")];
  return section("Dead letter",
    labelled("facts", [
      ["Status", letterStatus(letter)],
      ["Reason", letterReasons[letter.reason]],
      ["Error", letter.text && block(fromText(letter.text))],
      ["Redriven as", redrivenAs && messageLink(consumer, redrivenAs)],
      ["Replaced by", letter.replaced_by && h("code", {}, letter.replaced_by)],
      ["Deliveries", count(letter.count)],
      ["First delivery", when(parseTime(letter.first_at), letter.first_ms)],
      ["Last delivery", when(parseTime(letter.last_at), letter.last_ms)],
      ["Fingerprint", letter.fingerprint && h("code", {}, letter.fingerprint)],
      ["Payload", payload ? block(payload) : "(none stored)"],
      ["Truncated", payload.length < letter.payload_bytes && `${size(payload.length)} of ${size(letter.payload_bytes)} is stored`],
    ]),
    h("div", { class: "actions" },
      retriable(letter) && actionButton(retry(consumer, key, letter)), actionButton(discard(consumer, key, letter))),
    letter.reason === "key_conflict" && statusOf(letter) === "waiting" &&
      hint("The record above belongs to the other message. ", h("code", {}, "kvclient inbox redrive"), " gives this " +
        "one a new key, under which it is not deduplicated, so first confirm that it never took effect."));
}
