// The operator's actions and their consequences.

import { pathTo, post } from "./api.js";
import { bytesOf, toLine } from "./bytes.js";
import { h } from "./dom.js";
import { retriable } from "./filter.js";
import { name, preview } from "./widgets.js";

/** @type {(consumer: Bytes, key: Bytes) => [string, Child][]} */
const aboutMessage = (consumer, key) => [["Consumer", name(consumer)], ["Message", name(key)]];

/**
 * Sends a verdict that applies only to the version that the operator saw. A message without a
 * record has none.
 * @param {string} call
 * @param {Bytes} consumer
 * @param {Bytes} key
 * @param {Message | DeadLetter | undefined} seen
 * @param {object} body
 * @returns {Promise<unknown>}
 */
export const sendVerdict = (call, consumer, key, seen, body = {}) =>
  post(pathTo(`inbox/${call}`, consumer, key), { ...body, ...(seen?.version && { if_version: seen.version }) });

/** @type {(text: string) => boolean} */
function isJSON(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

const redeliver = "kvonce does not deliver the message. If it is in the broker's dead-letter queue, replay that " +
  "queue; otherwise have the sender repeat it. It is skipped if its entity has a later message by then.";

export const redeliverMany = "kvonce does not deliver the messages: replay the broker's dead-letter queue, or have " +
  "the senders repeat them.";

/**
 * @param {Bytes} consumer
 * @param {Bytes} key
 * @param {Message} message
 * @param {Child} warning
 * @returns {Action[]}
 */
export function resolutions(consumer, key, message, warning) {
  /** @type {Pick<Action, "subject">} */
  const common = {
    subject: [...aboutMessage(consumer, key), ["Downstream key", message.downstream_key && h("code", {}, message.downstream_key)],
      ["Warning", warning]],
  };
  /** @type {(body: object) => Promise<unknown>} */
  const resolve = (body) => sendVerdict("resolve", consumer, key, message, body);
  return [{
    ...common, label: "Resolve as applied",
    consequence: "The message becomes completed and is not processed again. If the side effect did not occur, it is " +
      "lost. The handler's transaction does not run, so make its changes to keys yourself. This cannot be undone.",
    input: {
      label: "Result", value: "null",
      hint: "Later deliveries get this result.",
      warn: (result) => !isJSON(result) &&
        "This is not JSON, so a consumer that expects JSON may fail on later deliveries. Put text in double quotes.",
    },
    run: (result) => resolve({ verdict: "applied", result }),
    done: `${toLine(key)} is resolved as applied.`,
  }, {
    ...common, label: "Resolve as not applied", destructive: true,
    consequence: "The next delivery runs the handler again. If the side effect did occur, or a downstream request is " +
      `still in flight, it can happen twice. This cannot be undone. ${redeliver}`,
    run: () => resolve({ verdict: "not_applied" }),
    done: `${toLine(key)} is resolved as not applied. Now have the broker or sender deliver it again.`,
  }, {
    ...common, label: "Reject permanently", destructive: true,
    consequence: "The message is dead-lettered, and later deliveries are rejected. If it may have been sent, it " +
      "cannot be retried under this key. Nothing is undone downstream.",
    input: { label: "Reason", value: "", hint: "Stored in the dead letter." },
    run: (reason) => resolve({ verdict: "dead", reason }),
    done: `${toLine(key)} is dead-lettered.`,
  }];
}

/** @type {(consumer: Bytes, key: Bytes, letter: DeadLetter) => Action} */
export const retry = (consumer, key, letter) => ({
  label: "Retry", subject: aboutMessage(consumer, key),
  consequence: `The key is readmitted and its failure count is reset, so the next delivery runs the handler. ${redeliver}`,
  run: () => sendVerdict("retry", consumer, key, letter, { fingerprint: letter.fingerprint }),
  done: `${toLine(key)} is readmitted. Now have the broker or sender deliver it again.`,
});

/** @type {(letter: DeadLetter) => string} */
function afterDiscard(letter) {
  if (letter.retried) return "This does not undo the retry: the next delivery still runs the handler.";
  if (bytesOf(letter, "redriven_as")) {
    return "Once the message key has expired, a delivery of the original runs in addition to the redriven message.";
  }
  const remedies = retriable(letter) ? "retried or redriven" : "redriven";
  return `It can no longer be ${remedies}. Once the message key has expired, a delivery runs as a new message.`;
}

/** @type {(consumer: Bytes, key: Bytes, letter: DeadLetter) => Action} */
export const discard = (consumer, key, letter) => ({
  label: "Discard", destructive: true,
  subject: [
    ...aboutMessage(consumer, key), ["Fingerprint", h("code", {}, letter.fingerprint)],
    ["Error", preview(letter.text)], ["Payload", preview(toLine(bytesOf(letter, "payload")))],
  ],
  consequence: `The dead letter and its payload are deleted permanently. ${afterDiscard(letter)}`,
  run: () => sendVerdict("discard", consumer, key, letter, { fingerprint: letter.fingerprint }),
  done: `The dead letter of ${toLine(key)} is discarded.`,
});

/**
 * A stop is not conditional, because a stuck message gets a new version with every attempt.
 * @type {(consumer: Bytes, key: Bytes) => Action}
 */
export const stop = (consumer, key) => ({
  label: "Stop", subject: aboutMessage(consumer, key),
  consequence: "No new attempt starts, whatever the message's content. A worker that holds a lease may still finish. " +
    "Workers hold the message, and messages that are ordered behind it wait, until you resolve or unstop it.",
  input: { label: "Reason", value: "", hint: "Shown to other operators." },
  run: (reason) => post(pathTo("inbox/stop", consumer, key), { reason }),
  done: `${toLine(key)} is stopped.`,
});

/** @type {(consumer: Bytes, key: Bytes, message: Message) => Action} */
export const unstop = (consumer, key, message) => ({
  label: "Unstop", subject: aboutMessage(consumer, key),
  consequence: "The message continues from its current state, so workers can attempt it again unless it is uncertain or dead.",
  run: () => sendVerdict("unstop", consumer, key, message),
  done: `${toLine(key)} is no longer stopped.`,
});

const whilePaused = "Workers finish the messages that they have started, and others wait in the broker, whose " +
  "retention or delivery limit can drop them. Scheduled jobs and webhooks are rejected meanwhile. Leases, " +
  "idempotency windows and retention keep running. The pause lasts until you resume, even across restarts.";
const afterResume = "Workers process the waiting messages immediately. After a restore or recovery, first check " +
  "which messages of the lost period would run twice.";

/** @type {(consumer: Bytes) => Action} */
export const pause = (consumer) => ({
  label: "Pause", subject: [["Consumer", name(consumer)]], consequence: whilePaused,
  run: () => post(pathTo("inbox/pause", consumer)), done: `${toLine(consumer)} is paused.`,
});

/** @type {(consumer: Bytes) => Action} */
export const resume = (consumer) => ({
  label: "Resume", subject: [["Consumer", name(consumer)]], consequence: afterResume,
  run: () => post(pathTo("inbox/resume", consumer)), done: `${toLine(consumer)} is resumed.`,
});

/** @type {() => Action} */
export const pauseAll = () => ({
  label: "Pause all", subject: [["Consumers", "All, including those that do not exist yet"]], destructive: true,
  consequence: whilePaused, run: () => post(pathTo("inbox/pause-all")), done: "All consumers are paused.",
});

/** @type {() => Action} */
export const resumeAll = () => ({
  label: "Resume all", subject: [["Consumers", "All, including those that were paused individually"]], destructive: true,
  consequence: afterResume, run: () => post(pathTo("inbox/resume-all")), done: "All consumers are resumed.",
});
