// A CommonJS module that uses the types of the installed package. TestCommonJS in sdk/conformance
// compiles it under each moduleResolution.

import { type SqlClient, SqlInbox } from "kvonce";
import { KafkaSource } from "kvonce/kafka";

export const inbox = new SqlInbox("postgres", "debits");
export const sourceClass = KafkaSource;

export function debit(client: SqlClient): Promise<number> {
  // @ts-expect-error A key cannot be a number, which the compiler knows only if it found the types.
  void inbox.once(client, 1, () => 1);
  return inbox.once(client, "key", () => 1);
}
