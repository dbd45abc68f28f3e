// Retries or discards the selected dead letters. Messages are never resolved this way: each needs
// its own check of the downstream system.

import { redeliverMany, sendVerdict } from "./actions.js";
import { sendAll } from "./bulk.js";
import { visible } from "./bytes.js";
import { actionButton } from "./confirm.js";
import { h } from "./dom.js";
import { retriable, statusOf } from "./filter.js";
import { count, plural } from "./format.js";
import { messageLink } from "./widgets.js";

/**
 * @param {Row[]} rows The dead letters that the operator has selected.
 * @param {[string, Child][]} subject Describes the selection.
 * @returns {Child}
 */
export function bulkButtons(rows, subject) {
  const eligible = rows.filter((row) => row.letter && retriable(row.letter));
  const ineligible = rows.length - eligible.length;
  const unfinished = rows.filter((row) => row.letter && statusOf(row.letter) !== "waiting").length;
  const onlyConflicts = rows.length > 0 && rows.every((row) => row.letter?.reason === "key_conflict");
  return h("div", { class: "actions" },
    !onlyConflicts && actionButton({
      ...bulkAction("Retry", "readmitted", eligible, redeliverMany),
      subject: [...subject, ["Left out", ineligible > 0 &&
        `${count(ineligible)} that cannot be retried: key conflicts, operators' rejections, and those already handled`]],
      consequence: "Their keys are readmitted and their failure counts are reset, so the next delivery of each runs " +
        `the handler. Any that changed after the list was read are skipped. ${redeliverMany}`,
    }, eligible.length === 0),
    actionButton({
      ...bulkAction("Discard", "discarded", rows, ""), destructive: true,
      subject: [...subject, ["Warning", unfinished > 0 && `${count(unfinished)} of them were retried, redriven or replaced. ` +
        "Discarding does not undo that."]],
      consequence: "The dead letters and their payloads are deleted permanently, and can no longer be retried or " +
        "redriven. Once a message key has expired, a delivery runs as a new message. Any that changed after the list " +
        "was read are skipped.",
    }));
}

/** @type {(verb: string, participle: string, rows: Row[], nextStep: string) => Pick<Action, "label" | "total" | "run">} */
const bulkAction = (verb, participle, rows, nextStep) => ({
  label: `${verb} ${plural(rows.length, "dead letter")}`,
  total: rows.length,
  async run(_, job) {
    const report = await sendAll(rows, ({ consumer, key, letter }) =>
      sendVerdict(verb.toLowerCase(), consumer, key, letter, { fingerprint: letter?.fingerprint }), job);
    return {
      level: report.applied === rows.length ? "ok" : "warning",
      content: [
        h("strong", {}, `${count(report.applied)} of ${plural(rows.length, "dead letter")} ${participle}.`),
        report.applied > 0 && nextStep && h("p", {}, nextStep), exceptions(report),
      ],
    };
  },
});

/** @type {(text: string, rows: Row[], total: number) => HTMLElement} */
const withKeys = (text, rows, total) => h("li", {}, `${text}:`,
  ...rows.flatMap((row) => [" ", messageLink(row.consumer, row.key)]),
  total > rows.length && ` and ${count(total - rows.length)} more`);

/** @type {(report: import("./bulk.js").Report<Row>) => Child} */
function exceptions({ skipped, unknown, remaining, failure }) {
  const cause = failure ? `after an error (${visible(failure)})` : "because you cancelled";
  const items = [
    ...[...skipped].map(([reason, { count: n, examples }]) => withKeys(`${count(n)} skipped (${visible(reason)})`, examples, n)),
    unknown.length > 0 && withKeys(`${count(unknown.length)} with an unknown outcome; check their state`, unknown, unknown.length),
    remaining > 0 && h("li", {}, `${count(remaining)} not sent ${cause}. Repeat the action to continue.`),
  ];
  return items.some(Boolean) && h("ul", {}, ...items);
}
