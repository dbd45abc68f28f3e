// The names under which sessions register.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";

import { defaultName } from "../dist/store/default-name.js";
import { failure, fakeClient, problem, timedTest } from "./fake.mjs";

timedTest("a session and its locks have a default name unless one is given", async () => {
  assert.match(defaultName(), new RegExp(`^default-name.test.mjs@[\\w.-]+:${process.pid}$`));
  const { client, requests } = fakeClient(problem(403, "NOT_ALLOWED", "refused"));
  for (const name of [undefined, "", "shop"]) {
    await failure(client.session({ name }).increment("k"));
    await failure(client.session({ name }).lock("k"));
  }
  assert.deepEqual(
    requests.map(({ path }) => new URLSearchParams(path.split("?")[1]).get("name")),
    [defaultName(), `${defaultName()}(locks)`, "", "locks", "shop", "shop (locks)"],
  );
});

test("the default name is short and plain", (t) => {
  const script = process.argv[1];
  t.after(() => (process.argv[1] = script));
  process.argv[1] = `/srv/a é\ud800${"x".repeat(300)}`;
  assert.match(defaultName(), /^a_x{98}@[\w.-]+:\d+$/);
});

test("without a script, the default name contains no argument", () => {
  const url = new URL("../dist/store/default-name.js", import.meta.url);
  const input = `import("${url}").then((m) => console.log(m.defaultName()))`;
  assert.match(execFileSync(process.execPath, ["-e", input, "/secret"]).toString(), /^node@/);
  assert.match(execFileSync(process.execPath, ["-", "/secret"], { input }).toString(), /^node@/);
});
