// The conformance suite tests limitReads with node-postgres, behind a proxy that falls silent.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:net";
import { test } from "node:test";

import { limitReads } from "kvonce";

test("a silent connection is closed with a warning", async (t) => {
  const server = createServer().listen(0, "127.0.0.1");
  t.after(() => server.close());
  await once(server, "listening");
  const warn = t.mock.method(process, "emitWarning", () => undefined);

  const socket = limitReads(50)();
  socket.connect(server.address().port, "127.0.0.1");
  await once(socket, "close");

  const [text, type] = warn.mock.calls[0].arguments;
  assert.match(text, /without traffic for 50 ms/);
  assert.equal(type, "KvonceWarning");
});

test("an invalid timeout is rejected before any connection opens", () => {
  for (const timeoutMs of [undefined, "60000", 0, -1, NaN, Infinity]) {
    assert.throws(() => limitReads(timeoutMs), { code: "INVALID_ARGUMENT", message: /timeoutMs must be/ });
  }
});
