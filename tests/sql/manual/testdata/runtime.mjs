// Runs a Lambda function for the test's invoker, and returns each event that succeeds.
import { handler } from "./function.mjs";

for (;;) {
  const event = await (await fetch(process.env.INVOKER)).text();
  await handler(JSON.parse(event), { getRemainingTimeInMillis: () => 900_000 }).then(
    () => fetch(process.env.INVOKER, { method: "POST", body: event }),
    (error) => console.error(String(error)),
  );
}
