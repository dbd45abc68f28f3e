// Reports that a library has changed a private member.

import { InvalidArgumentError } from "../core/errors.js";

const SUPPORTED_VERSIONS = { KafkaJS: "2.2", Sequelize: "6" };

const warned = new Set<string>();

/** Returns the error for a member without which a correct program could lose or repeat a write. */
export function missingMember(library: keyof typeof SUPPORTED_VERSIONS, member: string, risk: string): Error {
  const remedy = `use ${library} ${SUPPORTED_VERSIONS[library]}, or upgrade kvonce`;
  const text = `this version of ${library} lacks ${member}, so kvonce would ${risk}; ${remedy}`;
  return new InvalidArgumentError(text, { code: "INVALID_OPTION", outcome: "not_applied" });
}

/** Warns once of a member that a correct program does not need. */
export function warnOfMissingMember(library: string, member: string, risk = "accept a transaction that has ended"): void {
  const problem = `this version of ${library} lacks ${member}`;
  if (warned.has(problem)) return;
  warned.add(problem);
  const remedy = "upgrade kvonce, or use a version that it was tested with";
  process.emitWarning(`${problem}, so kvonce may ${risk}; ${remedy}`, "KvonceWarning");
}
