// Warns of a handler that writes outside the transaction that records its key.

const WRITE = /^\s*UPDATE\b|\b(INSERT\s+INTO|DELETE\s+FROM|MERGE\s+INTO)\b/i;

const warned = new WeakSet();

/** Warns once for each database. It does not reject, because the write may be meant to outlast a rollback. */
export function warnOfStrayWrite(database: object, statement: string, remedy: string): void {
  if (warned.has(database) || !WRITE.test(statement)) return;
  warned.add(database);
  const problem = "the function of once writes outside its transaction, so a redelivery can repeat the write";
  process.emitWarning(`${problem}; ${remedy}`, "KvonceWarning");
}
