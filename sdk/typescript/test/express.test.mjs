// What is particular to Node. TestMiddleware in sdk/conformance has the shared cases.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";

import { Client } from "kvonce";
import { idempotent, nothingDone } from "kvonce/express";

const GRANT = { status: "granted", fence: 7, attempts: 1, lease_ms: 600_000, downstream_key: "k" };
const processed = () => Response.json({ status: "processed", result: "" });

/** Starts a server whose cluster is scripted. `outer` runs before the middleware. */
async function serve(t, { handler, outer, begin = () => GRANT, end = processed, ...options }) {
  const calls = [];
  const cluster = async (url, { body }) => {
    const call = new URL(url).pathname.split("/")[3];
    calls.push({ call, ...JSON.parse(body) });
    server.emit(call);
    return call === "begin" ? Response.json(await begin()) : end();
  };
  const client = new Client({ endpoints: "http://127.0.0.1:1", timeoutMs: 600_000, fetch: cluster });
  const middleware = idempotent({ client, service: "s", principal: () => "", ...options });
  const server = createServer(async (req, res) => {
    await outer?.(req, res);
    middleware(req, res, (error) => (error ? res.writeHead(500).end(String(error)) : handler(req, res)));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  const url = `http://127.0.0.1:${server.address().port}`;
  const post = (signal) => fetch(url, { method: "POST", headers: { "Idempotency-Key": "k" }, body: "body", signal });
  return { server, calls, post };
}

test("the handler does not start if the caller has already disconnected", async (t) => {
  const caller = new AbortController();
  let socket;
  const { server, calls, post } = await serve(t, {
    outer: (req) => (socket = req.socket),
    begin: async () => {
      caller.abort();
      await new Promise((resolve) => socket.once("close", resolve));
      return GRANT;
    },
  });
  await Promise.all([assert.rejects(post(caller.signal)), once(server, "abandon")]);
  assert.equal(calls[1].not_sent, true);
});

test("the handler sees an ordinary request and response", async (t) => {
  const { calls, post } = await serve(t, {
    outer: (_, res) => res.setHeader("X-Outer", "1").setHeader("X-Removed", "1"),
    handler: async (req, res) => {
      res.removeHeader("X-Removed");
      res.writeHead(201, "Made", ["X-A", "1", "X-A", "2", "Content-Type", "text/plain"]);
      assert.ok(res.headersSent);
      assert.throws(() => res.setHeader("X-Late", "1"), /after they are sent/);
      await new Promise((written) => res.write("2d", "hex", written));
      res.end(await text(req));
      assert.ok(res.writableEnded);
    },
  });
  const response = await post();
  assert.deepEqual([response.statusText, response.headers.get("X-A"), await response.text()], ["Made", "1, 2", "-body"]);
  const head = "Content-Length: 5\r\nX-A: 1\r\nX-A: 2\r\nContent-Type: text/plain\r\nIdempotent-Without: X-Removed";
  assert.equal(calls[1].result, `HTTP/1.1 201 Created\r\n${head}\r\n\r\n-body`);
});

test("a status alone does not show that the handler did nothing", async (t) => {
  for (const status of [408, 425, 429]) {
    for (const declared of [false, true]) {
      const { calls, post } = await serve(t, {
        handler: (req, res) => {
          if (declared) nothingDone(req);
          res.writeHead(status).end();
        },
      });
      assert.equal((await post()).status, status);
      assert.deepEqual([calls[1].call, calls[1].not_sent ?? false], ["abandon", declared]);
    }
  }
});

test("a request that cannot be identified does not reach the cluster", async (t) => {
  for (const [options, expected] of [
    [{ outer: (req) => text(req) }, /BODY_CONSUMED/],
    [{ principal: async () => undefined }, /principal must return a string, not undefined; authenticate/],
    [{ principal: (req) => String(req.user?.id) }, /principal returned "undefined", .* authenticate/],
    [{ principal: () => String({ id: 1 }) }, /principal returned "\[object Object\]"/],
    [{ key: () => 17 }, /key must return a string or undefined, not number/],
  ]) {
    const { calls, post } = await serve(t, options);
    const response = await post();
    assert.equal(response.status, 500);
    assert.match(await response.text(), expected);
    assert.deepEqual(calls, []);
  }
});

test("a warning omits the principal, which may be a credential", async (t) => {
  for (const key of [undefined, () => "id"]) {
    const statuses = [408, 403]; // an outage, and then a permanent error for the background retry
    const { server, post } = await serve(t, {
      key,
      principal: () => "sk_secret",
      handler: (_, res) => res.end(),
      end: () => Response.json({ code: "INTERNAL", outcome: "unknown" }, { status: statuses.shift() }),
    });
    const warn = t.mock.method(process, "emitWarning", (text) => server.emit("warning", text));
    const [[warning]] = await Promise.all([once(server, "warning"), post()]);
    assert.match(warning, /stopped trying to record the outcome of message "(request|key) 3:\*\*\*,/);
    assert.doesNotMatch(warning, /sk_secret/);
    warn.mock.restore();
  }
});

test("an expired response", async (t) => {
  for (const [key, status] of [[undefined, 410], [() => "id", 200]]) {
    const response = await (await serve(t, { key, begin: () => ({ status: "duplicate_result_gone" }) })).post();
    assert.deepEqual([response.status, response.headers.get("Idempotent-Replayed")], [status, "true"]);
  }
});

test("an operator's result is the body", async (t) => {
  const response = await (await serve(t, { begin: () => ({ status: "duplicate", result: "by hand" }) })).post();
  assert.deepEqual([response.status, await response.text()], [200, "by hand"]);
});

test("invalid options are named", async (t) => {
  for (const options of [{ client: {} }, { principal: "alice" }, { required: "POST" }, { maxRequest: "1mb" }, { lease: 1 }]) {
    await assert.rejects(serve(t, options), new RegExp(Object.keys(options)[0]));
  }
});

/** Makes the server time out, and returns after the middleware has reacted. */
async function timeOut(req, res) {
  req.socket.emit("timeout");
  await once(res, "close");
  await setImmediate();
}

test("a response is stored after the server has closed its socket", async (t) => {
  const { server, calls, post } = await serve(t, {
    handler: async (req, res) => {
      const body = await text(req);
      res.write(body);
      await timeOut(req, res);
      res.end();
    },
  });
  await Promise.all([assert.rejects(post()), Promise.race([once(server, "complete"), once(server, "abandon")])]);
  assert.match(calls[1].result ?? calls[1].call, /^HTTP\/1.1 200 OK.*body$/s);
});

test("a handler without a socket keeps its lease until it is over", async (t) => {
  for (const finish of [
    (res) => res.writeHead(400).end("the body was lost with the socket"),
    (res) => res.destroy(),
    (_, timers) => timers.find(([, ms]) => ms === 60_000)[0](),
  ]) {
    const timers = t.mock.method(globalThis, "setTimeout");
    let callsWhileRunning;
    const { server, calls, post } = await serve(t, {
      handler: async (req, res) => {
        await timeOut(req, res);
        callsWhileRunning = calls.length;
        finish(res, timers.mock.calls.map((call) => call.arguments));
      },
    });
    await Promise.all([assert.rejects(post()), Promise.race([once(server, "complete"), once(server, "abandon")])]);
    assert.deepEqual([callsWhileRunning, calls[1].call], [1, "abandon"]);
    timers.mock.restore();
  }
});
