// Takes the README's screenshot of a client with its stored responses: node screenshot.js FILE

import { launch, newTab, newWindow, signIn } from "./browser.js";
import { Cluster } from "./cluster.js";

const cluster = new Cluster();
const browser = await launch();
const cleanups = [];
try {
  await cluster.start();
  const client = await cluster.register({ after: (cleanup) => cleanups.push(cleanup) }, "checkout@web-1");
  const sellTicket = [{ increment: { key: "tickets/sold" } }];
  for (let sequence = 1; sequence <= 12; sequence++) {
    const firstOutstanding = Math.min(sequence, 9); // The last four responses stay unacknowledged.
    await client.write(sellTicket, firstOutstanding);
  }
  const page = await newTab(await newWindow(browser, { viewport: { width: 1200, height: 672 } }), cluster.url("n1"));
  await page.goto(cluster.url("n1"));
  await signIn(page, cluster.tokens.root);
  await page.getByRole("link", { name: "Clients", exact: true }).first().click();
  await page.getByRole("link", { name: client.id, exact: true }).click();
  await page.getByRole("heading", { name: "Stored responses" }).waitFor();
  await page.screenshot({ path: process.argv[2] });
} finally {
  for (const cleanup of cleanups) await cleanup();
  await browser.close();
  await cluster.stop();
}
