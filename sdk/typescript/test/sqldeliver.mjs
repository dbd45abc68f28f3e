// Passes the messages in its argument to the SQL inbox, and prints each result or error code.

import * as kvonce from "kvonce"; // Older releases lack RawFingerprint.
import pg from "pg";

const inbox = new kvonce.SqlInbox("postgres", "payments", { tablePrefix: "shared" });
const client = new pg.Client();
await client.connect();
for (const { key, raw, ...options } of JSON.parse(process.argv.at(-1))) {
  if (options.import) {
    const keys = options.import.map((name) => (name.includes(" ") ? Buffer.from(name) : name));
    const report = await inbox.importKeys(client, keys, { result: options.result });
    console.log(`${report.imported} imported, ${report.found} found`);
    continue;
  }
  if (raw) options.fingerprint = new kvonce.RawFingerprint(raw);
  await client.query("BEGIN");
  const delivery = inbox.once(client, key, () => ({ by: "typescript é" }), options);
  console.log(await delivery.then(JSON.stringify, (error) => error.code));
  await client.query("COMMIT");
}
await client.end();
