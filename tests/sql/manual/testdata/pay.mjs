// Calls the manual's function for each argument of the form ID=CENTS.
import { db, pay } from "./accounts.mjs";

for (const argument of process.argv.slice(2)) {
  const [payment, cents] = argument.split("=");
  await pay(payment, "alice", Number(cents));
}
await db.destroy();
