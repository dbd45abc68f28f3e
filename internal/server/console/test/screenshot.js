// Takes the README's screenshot of a cluster under load: node screenshot.js FILE

import { launch, newTab, newWindow, signIn } from "./browser.js";
import { Cluster } from "./cluster.js";

const cluster = new Cluster();
const browser = await launch();
try {
  await cluster.start();
  await cluster.makeUncertain("payments/order-9527");
  await cluster.makeDeadLetter("emails/welcome-1841", "550 mailbox does not exist", "{}");
  for (let i = 0; i < 38; i++) await cluster.call("POST", "inbox/process/payments/order-9526", {});
  const page = await newTab(await newWindow(browser, { viewport: { width: 1200, height: 808 } }), cluster.url("n1"));
  await page.goto(cluster.url("n1"));
  await signIn(page, cluster.tokens.root);
  console.log("generating load for a minute");
  const load = cluster.kvclient("bench", "put", "--workers", "32", "--duration", "62s");
  await page.waitForTimeout(57_000);
  await page.screenshot({ path: process.argv[2] });
  await load;
} finally {
  await browser.close();
  await cluster.stop();
}
