import assert from "node:assert/strict";
import { test } from "node:test";

import { fakeClient, noContent } from "./fake.mjs";

test("a token for a remote http:// endpoint is rejected", () => {
  const remote = "http://127.0.0.1.invalid:1, http://kv.invalid";
  const safe = "https://kv.invalid,http://LOCALHOST:1,http://127.0.0.2:1,http://[::1]:1";
  assert.throws(() => fakeClient(noContent, { endpoints: `${safe},${remote}`, token: "s3cret" }), {
    code: "INVALID_ARGUMENT",
    message: new RegExp(`without TLS: ${remote}; use https://`),
  });
  fakeClient(noContent, { endpoints: safe, token: "s3cret" });
  fakeClient(noContent, { endpoints: remote });
});

test("an unusable token file is rejected", () => {
  assert.throws(() => fakeClient(noContent, { tokenFile: "s3cret" }), /^(?!.*s3cret).*cannot read tokenFile: ENOENT/);
  assert.throws(() => fakeClient(noContent, { token: "a", tokenFile: "b" }), /not both/);
});
