// Drives the system's Chromium.

import { execFileSync } from "node:child_process";
import { chromium } from "playwright-core";
import { deadlineMs } from "./cluster.js";

export function launch() {
  const executablePath = execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim();
  // Without a GPU, Chromium would emulate one, which costs far more than drawing in software.
  return chromium.launch({ executablePath, timeout: deadlineMs, args: ["--disable-gpu"] });
}

export const newWindow = (browser, options) => browser.newContext({ ignoreHTTPSErrors: true, ...options });

/** Opens a tab. Its `problems` collect script errors, policy violations and requests to other sites. */
export async function newTab(window, origin) {
  const page = await window.newPage();
  page.setDefaultTimeout(deadlineMs);
  page.problems = [];
  page.on("pageerror", (error) => page.problems.push(error.message));
  page.on("console", (message) => {
    if (/Content.Security.Policy|TrustedHTML/.test(message.text())) page.problems.push(message.text());
  });
  page.on("requestfailed", (request) => {
    if (request.resourceType() !== "fetch") console.log(`cannot load ${request.url()}: ${request.failure().errorText}`);
  });
  page.on("request", (request) => {
    if (!request.url().startsWith(origin) && !request.isNavigationRequest()) page.problems.push(request.url());
  });
  return page;
}

export async function signIn(page, token) {
  await page.getByLabel("Token").fill(token);
  await page.getByRole("button", { name: "Sign in" }).click();
}
