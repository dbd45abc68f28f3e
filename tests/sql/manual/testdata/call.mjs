// Usage: call.mjs hold|readmit BODY
import { existsSync } from "node:fs";
import { consumer } from "./debits.mjs";

const [action, body] = process.argv.slice(2);
if (action === "readmit") await consumer.readmit({ body });
while (action === "hold" && !existsSync("holding")) await consumer.attempt({ body });
