import assert from "node:assert/strict";
import { test } from "node:test";

import { fakeClient, noContent } from "./fake.mjs";

test("a token for a remote http:// endpoint causes a warning", (t) => {
  const warn = t.mock.method(process, "emitWarning", () => {});
  for (const [endpoints, token] of [
    ["http://localhost,http://127.0.0.1.invalid:1,http://kv.invalid", "s3cret"],
    ["http://kv.invalid", undefined],
    ["https://kv.invalid,http://LOCALHOST:1,http://127.0.0.2:1,http://[::1]:1", "s3cret"],
  ]) {
    fakeClient(noContent, { endpoints, token });
  }
  assert.deepEqual(
    warn.mock.calls.map((call) => call.arguments[0]),
    ["the token is sent unencrypted to http://127.0.0.1.invalid:1, http://kv.invalid; use https://"],
  );
});

test("an unusable token file is rejected", () => {
  assert.throws(() => fakeClient(noContent, { tokenFile: "s3cret" }), /^(?!.*s3cret).*cannot read tokenFile: ENOENT/);
  assert.throws(() => fakeClient(noContent, { token: "a", tokenFile: "b" }), /not both/);
});
