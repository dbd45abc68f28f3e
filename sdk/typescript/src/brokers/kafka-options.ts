// The options of a Kafka source and the messages about them, for both client libraries.

import { Buffer } from "node:buffer";

import type { Throttle } from "../consumer/log.js";
import { errorFor, invalid } from "../core/errors.js";
import { checkFields } from "../core/validate.js";
import { misconfigured } from "../sql/tables.js";

export interface SourceOptions {
  groupId: string;
  topics: string[];
  /** An existing topic that is not compacted. */
  deadLetterTopic: string;
  /** Where a group without offsets starts. Default: true. */
  fromBeginning?: boolean | undefined;
  /** Commits past the records whose value is null, without calling the consumer. Default: false. */
  skipTombstones?: boolean | undefined;
}

export function checkOptions(options: SourceOptions & { consumer?: unknown }): void {
  checkFields("options", options, ["groupId", "topics", "deadLetterTopic", "fromBeginning", "skipTombstones", "consumer"]);
  const { groupId, topics, deadLetterTopic } = options;
  if (!groupId) throw invalid("groupId is required");
  if (!Array.isArray(topics) || topics.length === 0 || topics.includes(deadLetterTopic)) {
    throw invalid("topics must be an array that is not empty, and lacks the dead-letter topic");
  }
  [...topics, deadLetterTopic].forEach(checkTopic);
}

export function checkTopic(topic: unknown): void {
  if (typeof topic === "string" && /^(?!\.\.?$)[\w.-]{1,249}$/.test(topic)) return;
  throw invalid(`the Kafka topic "${String(topic)}" must have 1 to 249 letters, digits or "._-"`);
}

/** Escapes the name like Go's url.PathEscape, so that all languages share the progress of a replay. */
export function replayGroup(groupId: string, consumer: string): string {
  const escape = (text: string) => Buffer.from(text).toString("hex").toUpperCase().replace(/../g, "%$&");
  return `${groupId}.replay.${consumer.replace(/[^\w.~$&+=:@-]/gu, escape)}`;
}

export function missingTopic(topic: string): Error {
  return misconfigured(`the Kafka topic "${topic}" does not exist, or this user cannot see it`);
}

export function accessDenied(reason: string, cause: unknown): Error {
  return errorFor(`Kafka denies access: ${reason}`, { code: "NOT_ALLOWED", outcome: "not_applied", cause });
}

export function permissionHint(groupId: string): string {
  return `check the Read permission on the group "${groupId}" and on the topics that it reads`;
}

export function warnOfStartAtEnd(log: Throttle): void {
  log.write("warn", "without fromBeginning, a partition skips records whenever it has no valid offset");
}

export function warnOfMissingIds(log: Throttle): void {
  log.warn("Kafka has no topic IDs", "stop this consumer before you delete and create a topic again");
}

export function warnOfStaleCommit(log: Throttle, topic: string): void {
  const remedy = "stop the group, and reset its offsets for that topic to the earliest";
  log.warn(`the group may skip the first records of the recreated topic "${topic}"`, remedy);
}
