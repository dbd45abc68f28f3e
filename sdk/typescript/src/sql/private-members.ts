// Warns of a guard that is lost, because a library has changed a private member.

const warned = new Set<string>();

/** Warns once for each member. It does not reject, because a correct program needs no guard. */
export function warnOfMissingMember(library: string, member: string, risk = "accept a transaction that has ended"): void {
  const problem = `this version of ${library} lacks ${member}`;
  if (warned.has(problem)) return;
  warned.add(problem);
  const remedy = "upgrade kvonce, or use a version that it was tested with";
  process.emitWarning(`${problem}, so kvonce may ${risk}; ${remedy}`, "KvonceWarning");
}
