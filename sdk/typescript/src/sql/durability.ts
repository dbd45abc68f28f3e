// Warns of a database that does not sync its commits.

/** Emits at most one warning for an inbox or outbox. */
export class Durability {
  checked = false;

  /** Takes the result of a query whose last statement is "check_durability". */
  report(result: unknown): void {
    if (this.checked) return;
    this.checked = true;
    // node-postgres returns an array for several statements, and a wrapper of it may lose their rows.
    const remedy = ([result].flat().at(-1) as { rows?: { remedy?: string }[] } | undefined)?.rows?.[0]?.remedy;
    if (!remedy) return;
    const problem = "a crash can lose committed messages, because the database does not sync each commit";
    process.emitWarning(`${problem}; set ${remedy}`, "KvonceWarning");
  }
}
