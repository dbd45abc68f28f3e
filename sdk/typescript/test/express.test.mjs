// What is particular to Node. TestMiddleware in sdk/conformance has the shared cases.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { EventEmitter, once } from "node:events";
import { createServer } from "node:http";
import { connect } from "node:net";
import { buffer, text } from "node:stream/consumers";
import { pipeline } from "node:stream/promises";
import { test } from "node:test";
import { setImmediate, setTimeout } from "node:timers/promises";
import { promisify } from "node:util";

import { Client } from "kvonce";
import { ANONYMOUS, idempotent, nothingDone } from "kvonce/express";

const GRANT = { status: "granted", fence: 7, attempts: 1, lease_ms: 600_000, downstream_key: "k" };
const processed = () => Response.json({ status: "processed", result: "" });

/** Starts a server whose cluster is scripted. `outer` runs before the middleware. */
async function serve(t, { handler, outer, begin = () => GRANT, end = processed, ...options }) {
  const calls = [];
  const cluster = async (url, { body }) => {
    const call = new URL(url).pathname.split("/")[3];
    calls.push({ call, ...JSON.parse(body) });
    server.emit(call);
    const response = call === "begin" || call === "extend" ? await begin() : end();
    return response instanceof Response ? response : Response.json(response);
  };
  const client = new Client({ endpoints: "http://127.0.0.1:1", timeoutMs: 600_000, fetch: cluster });
  const middleware = idempotent({ client, service: "s", principal: () => ANONYMOUS, ...options });
  const server = createServer(async (req, res) => {
    await outer?.(req, res);
    middleware(req, res, (error) => (error ? res.writeHead(500).end(String(error)) : handler(req, res)));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  const url = `http://127.0.0.1:${server.address().port}`;
  const post = (signal) => fetch(url, { method: "POST", headers: { "Idempotency-Key": "k" }, body: "body", signal });
  const warnings = [];
  const onWarning = ({ message }) => warnings.push(message);
  process.on("warning", onWarning);
  t.after(() => process.off("warning", onWarning));
  const warned = (pattern) => until(() => warnings.some((warning) => pattern.test(warning)));
  const ending = () => until(() => calls.find(({ call }) => call === "complete" || call === "abandon"));
  /** Sends the request on a socket that the test can close. */
  const open = () => {
    const socket = connect(server.address().port, "127.0.0.1");
    socket.write("POST / HTTP/1.1\r\nHost: a\r\nIdempotency-Key: k\r\nContent-Length: 4\r\n\r\nbody");
    return socket;
  };
  return { server, client, calls, post, open, warnings, warned, ending };
}

async function until(condition) {
  for (const deadline = Date.now() + 60_000; !condition(); await setTimeout(1)) {
    assert.ok(Date.now() < deadline, `timed out waiting for ${condition}`);
  }
  return condition();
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

for (const [name, timeOut] of Object.entries({
  "has responded": (res) => res.writeHead(503).end(),
  "has called the error handlers": (res) => (res.req.timedout = true),
})) {
  test(`the handler does not start if an outer timeout ${name}`, async (t) => {
    let response;
    const handler = t.mock.fn((_, res) => res.end());
    const { open, ending, warned } = await serve(t, {
      outer: (_, res) => (response = res),
      begin: () => timeOut(response) && GRANT,
      handler,
    });
    open();
    const { call, not_sent } = await ending();
    assert.deepEqual([call, not_sent, handler.mock.callCount()], ["abandon", true, 0]);
    await warned(/the handler was not started/);
  });
}

for (const [name, decision] of Object.entries({
  "a replay": () => Response.json({ status: "duplicate", result: "done" }),
  "a rejection": () => Response.json({ code: "IN_PROGRESS", outcome: "not_applied" }, { status: 409 }),
})) {
  test(`${name} is dropped if an outer timeout has responded`, async (t) => {
    let response;
    const { post } = await serve(t, {
      outer: (_, res) => (response = res),
      begin: () => response.writeHead(503).end() && decision(),
    });
    // If the middleware passes an error on, this server responds again, which throws.
    assert.deepEqual([(await post()).status, (await post()).status], [503, 503]);
  });
}

test("an outer timeout has no effect while the response is being stored", async (t) => {
  let response, failure;
  const { post } = await serve(t, {
    handler: (_, res) => (response = res).setHeader("Content-Length", 4).end("done"),
    end: () => {
      try {
        response.setHeader("Content-Length", 7).writeHead(503, "Late").end("timeout");
      } catch (error) {
        failure = error;
      }
      return processed();
    },
  });
  const received = await post();
  assert.ifError(failure);
  assert.deepEqual([received.status, received.statusText, await received.text()], [200, "OK", "done"]);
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

test("a principal with a placeholder field causes one warning", async (t) => {
  for (const placeholder of ["null", "[object Object]"]) {
    const principal = () => `${placeholder}:sk_secret`;
    const { post, warnings } = await serve(t, { principal, handler: (_, res) => res.end() });
    assert.deepEqual([(await post()).status, (await post()).status], [200, 200]);
    assert.equal(warnings.filter((warning) => warning.includes(`placeholder "${placeholder}"`)).length, 1);
    assert.doesNotMatch(warnings.join(), /sk_secret/);
  }
});

test("a request that cannot be identified does not reach the cluster", async (t) => {
  for (const [options, expected] of [
    [{ outer: (req) => text(req) }, /BODY_CONSUMED/],
    [{ principal: async () => undefined }, /principal must return a string, not undefined; authenticate/],
    [{ principal: (req) => String(req.user?.id) }, /principal returned "undefined", .* authenticate/],
    [{ principal: (req) => req.user?.id ?? "" }, /principal returned an empty string, .* authenticate .* ANONYMOUS/],
    [{ principal: () => "", key: () => "id", handler: (_, res) => res.end() }, /principal returned an empty string/],
    [{ principal: () => "undefined:undefined" }, /principal returned "undefined"/],
    [{ principal: () => "null/[object Object]" }, /principal returned "null"/],
    [{ principal: () => "NaN-null" }, /principal returned "NaN"/],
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
    const statuses = [408, 400]; // an outage, and then a permanent error for the background retry
    const { post, warned, warnings } = await serve(t, {
      key,
      principal: () => "sk_secret",
      handler: (_, res) => res.end(),
      end: () => Response.json({ code: "INTERNAL", outcome: "unknown" }, { status: statuses.shift() }),
    });
    await Promise.all([warned(/stopped trying to record the outcome of message "(request|key) 3:\*\*\*,/), post()]);
    assert.doesNotMatch(warnings.join(), /sk_secret/);
  }
});

test("a permanently rejected request gets a status that callers do not retry", async (t) => {
  const begin = () => Response.json({ code: "DEAD", outcome: "not_applied" }, { status: 409 });
  const response = await (await serve(t, { begin })).post();
  assert.deepEqual([response.status, (await response.json()).code], [422, "DEAD"]);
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
      res.setHeader("Content-Length", body.length).write(body);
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
  ]) {
    let callsWhileRunning;
    const { server, calls, post } = await serve(t, {
      handler: async (req, res) => {
        await timeOut(req, res);
        callsWhileRunning = calls.length;
        finish(res);
      },
    });
    await Promise.all([assert.rejects(post()), Promise.race([once(server, "complete"), once(server, "abandon")])]);
    assert.deepEqual([callsWhileRunning, calls[1].call], [1, "abandon"]);
  }
});

test("a disconnect stays hidden during the grace", async (t) => {
  for (const leave of ["destroy", "resetAndDestroy"]) {
    const { open, ending } = await serve(t, {
      handler: async (req, res) => {
        res.write("first,");
        await once(caller[leave](), "close");
        await setTimeout(20);
        await pipeline(req, res);
      },
    });
    const caller = open();
    assert.match((await ending()).result, /first,body$/);
  }
});

test("a silent handler without a caller loses its lease, but its late response is recorded", async (t) => {
  const { open, warned, calls } = await serve(t, {
    graceMs: 10,
    rerunnable: true,
    begin: () => ({ ...GRANT, lease_ms: 1000 }),
    handler: async (req, res) => {
      await text(req);
      caller.destroy();
      await warned(/after the caller disconnected/);
      await warned(/lease was lost/);
      res.end("late");
    },
  });
  const caller = open();
  assert.match((await until(() => calls.find(({ call }) => call === "complete"))).result, /late$/);
});

test("a stream that ends because its socket closed is not stored", async (t) => {
  let caller;
  const endless = function* () {
    for (;;) yield Buffer.alloc(1 << 20);
  };
  for (const stream of [
    (req, res) => res.on("close", () => res.end()) && caller.destroy(),
    (req, res) => req.socket.on("close", () => res.end()) && req.socket.emit("timeout"),
    (req, res) => pipeline(endless, res).catch(() => res.end()) && caller.destroy(),
  ]) {
    const { open, ending } = await serve(t, {
      graceMs: 10,
      handler: async (req, res) => {
        res.write(await text(req));
        stream(req, res);
      },
    });
    caller = open().on("error", () => undefined);
    assert.equal((await ending()).call, "abandon");
  }
});

test("a slow handler with a caller is logged and finishes", async (t) => {
  const { post, warned, warnings } = await serve(t, {
    graceMs: 10,
    handler: async (_, res) => {
      res.write("first,");
      await warned(/still running/);
      await setTimeout(50);
      res.end("second");
    },
  });
  assert.equal(await (await post()).text(), "first,second");
  assert.equal(warnings.length, 1);
});

test("a large stream is passed on except for its end", async (t) => {
  const chunks = Array.from({ length: 30 }, (_, i) => Buffer.alloc(1 << 20, i));
  const digestOf = (body) => createHash("sha256").update(body).digest("base64");
  const digest = digestOf(Buffer.concat(chunks));
  for (const outcome of ["delivered", "fenced", "disconnected"]) {
    let response;
    const { post, ending } = await serve(t, {
      end: outcome === "fenced" ? () => Response.json({ code: "FENCED" }, { status: 409 }) : processed,
      handler: (_, res) =>
        pipeline(async function* () {
          yield* chunks;
          await until(() => response);
        }, res).catch(() => undefined),
    });
    response = await post();
    if (outcome === "disconnected") await response.body.cancel();
    else assert.equal(digestOf(Buffer.from(await response.arrayBuffer())), digest);
    assert.ok((await ending()).result.includes(digest), outcome);
  }
});

test("a body shorter than its Content-Length is not stored", async (t) => {
  const handler = (_, res) => res.setHeader("Content-Length", 5).end("done");
  const { post, ending, warnings } = await serve(t, { handler });
  await assert.rejects(post());
  assert.equal((await ending()).call, "abandon");
  assert.match(warnings.join(), /was not stored: the response is incomplete/);
});

test("a request that the cluster does not admit is logged", async (t) => {
  for (const [status, code] of [[401, "UNAUTHENTICATED"], [403, "NOT_ALLOWED"]]) {
    const begin = () => Response.json({ code, outcome: "refused", detail: `detail of ${code}` }, { status });
    const { post, warnings } = await serve(t, { begin });
    assert.equal((await post()).status, 503);
    assert.match(warnings.join(), new RegExp(`cannot admit the request: .*detail of ${code}`));
  }
});

test("the socket of a caller that has left closes even if a write is stuck", async (t) => {
  let socket;
  const { open } = await serve(t, {
    handler: async (req, res) => {
      socket = req.socket;
      await once(caller.end(), "finish");
      await setTimeout(20);
      res.end(Buffer.alloc(32 << 20));
    },
  });
  const caller = open().on("error", () => undefined);
  t.after(() => caller.destroy());
  await until(() => socket?.destroyed);
});

const mebibytes = (count) => Array.from({ length: count }, () => Buffer.alloc(1 << 20, "x"));

test("a caller that has closed only its own direction gets all of a large stream", async (t) => {
  const { open } = await serve(t, {
    handler: async (_, res) => {
      await once(caller.end(), "finish");
      await setTimeout(20);
      await pipeline([...mebibytes(9), "last"], res);
    },
  });
  const caller = open();
  assert.ok((await buffer(caller)).length > 9 << 20);
});

test("a handler that has not streamed is recorded after the grace, and does not see its socket close", async (t) => {
  for (const [name, before, after, expected] of [
    ["unread body", () => undefined, (_, res) => res.end("late"), /late$/],
    ["empty 200", (req) => req.resume(), (_, res) => res.end(), /^HTTP\/1.1 200/],
    ["head", (req, res) => req.resume() && res.writeHead(201).flushHeaders(), (_, res) => res.end("late"), /late$/],
    ["late stream", () => undefined, (req, res) => res.write("late,") && res.end(req.read()), /late,body$/],
  ]) {
    await t.test(name, async (t) => {
      let isVisible;
      const { server, open, ending } = await serve(t, {
        graceMs: 10,
        handler: async (req, res) => {
          before(req, res);
          caller.destroy();
          while (await promisify(server.getConnections).call(server)) await setTimeout(1);
          await setTimeout(20);
          isVisible = res.destroyed || req.socket.destroyed || !req.socket.readable;
          after(req, res);
        },
      });
      const caller = open();
      assert.match((await ending()).result ?? "abandoned", expected);
      assert.equal(isVisible, false);
    });
  }
});

test("a handler that aborts on close is not interrupted after the grace", async (t) => {
  const { open, warned, ending } = await serve(t, {
    graceMs: 10,
    handler: async (req, res) => {
      await text(req);
      res.on("close", () => res.headersSent || res.writeHead(499).end());
      caller.destroy();
      await warned(/after the caller disconnected/);
      await setTimeout(50);
      res.end("late");
    },
  });
  const caller = open();
  assert.match((await ending()).result, /^HTTP\/1.1 200.*late$/s);
});

test("a large stream without a caller finishes behind middleware that diverts drain listeners", async (t) => {
  const { open, ending } = await serve(t, {
    graceMs: 30_000,
    outer: (_, res) => {
      const [on, compressor] = [res.on.bind(res), new EventEmitter()]; // as in the compression package
      res.on = (event, listener) => (event === "drain" ? compressor.on(event, listener) : on(event, listener));
    },
    handler: async (_, res) => {
      await once(caller.resetAndDestroy(), "close");
      await pipeline(mebibytes(30), res).catch(() => undefined);
    },
  });
  const caller = open();
  assert.equal((await ending()).call, "complete");
});

test("a stream that starts after the grace sees its socket close", async (t) => {
  const { open, warned, ending } = await serve(t, {
    graceMs: 10,
    handler: async (_, res) => {
      caller.destroy();
      await warned(/after the caller disconnected/);
      res.on("close", () => res.end()).write("first,");
    },
  });
  const caller = open();
  assert.equal((await ending()).call, "abandon");
});

test("a caller that stops reading does not block the handler", async (t) => {
  const size = 32 << 20;
  const { open, ending, warned } = await serve(t, {
    graceMs: 10,
    handler: async (_, res) => {
      res.setHeader("Content-Length", size + 1); // shows that it is complete, even after the grace
      res.write(Buffer.alloc(size));
      if (!res.write(".")) await once(res, "drain");
      res.end();
    },
  });
  const caller = open().on("error", () => undefined);
  t.after(() => caller.destroy());
  await warned(/stopped reading/);
  assert.equal((await ending()).call, "complete");
  assert.ok((await buffer(caller)).length < size);
});

/** Puts another instance of the middleware, whose cluster always sends `reply`, before a handler. */
function mount(service, reply, handler) {
  const client = new Client({ endpoints: "http://127.0.0.1:1", timeoutMs: 600_000, fetch: async (url) => reply(url) });
  const inner = idempotent({ client, service, principal: () => ANONYMOUS });
  return (req, res) => inner(req, res, (error) => (error ? res.writeHead(500).end(String(error)) : handler(req, res)));
}

const inProgress = () => Response.json({ code: "IN_PROGRESS", outcome: "not_applied" }, { status: 409 });

const finished = () => Response.json({ status: "duplicate", result: "done" });
const inTurn = (...decisions) => () => decisions.shift()();

test("the default wait for a running attempt ends after a few calls", async (t) => {
  const { post, calls } = await serve(t, { begin: inProgress });
  assert.equal((await post()).status, 409);
  assert.ok(calls.length >= 2 && calls.length <= 6, `${calls.length} calls`);
});

test("a stalled cluster does not use up the wait", async (t) => {
  const { post } = await serve(t, { waitMs: 50, begin: inTurn(() => setTimeout(100, inProgress()), finished) });
  assert.equal(await (await post()).text(), "done");
});

test("a waiting webhook sends its body once", async (t) => {
  const { post, calls } = await serve(t, { key: () => "id", begin: inTurn(inProgress, finished) });
  assert.equal(await (await post()).text(), "done");
  assert.deepEqual(calls.map((call) => Object.values(call).includes("body")), [true, false]);
});

for (const [reason, waitMs, stopped] of [["that is turned off", 0, false], ["its request is stopped", 600_000, true]]) {
  test(`a retry does not wait if ${reason}`, async (t) => {
    const held = () => Response.json({ code: "IN_PROGRESS", outcome: "not_applied", stopped }, { status: 409 });
    const { post } = await serve(t, { waitMs, begin: inTurn(held, finished) });
    assert.equal((await post()).status, 409);
  });
}

test("a retry stops waiting when its caller disconnects", async (t) => {
  let response;
  const { open, calls } = await serve(t, { waitMs: 600_000, outer: (_, res) => (response = res), begin: inProgress });
  const socket = open();
  await until(() => calls.length > 1);
  socket.destroy();
  await until(() => response.statusCode === 409);
});

test("a middleware that is mounted twice runs the handler", async (t) => {
  const other = t.mock.fn((url) => (String(url).includes("/begin/") ? Response.json(GRANT) : processed()));
  const echo = async (req, res) => res.end(await text(req));
  const { post, calls, warned } = await serve(t, { handler: mount("other", other, mount("s", inProgress, echo)) });
  assert.equal(await (await post()).text(), "body");
  assert.match(calls[1].result, /^HTTP\/1.1 200 .*body$/s);
  assert.ok(other.mock.callCount() > 0, "another service keeps its own record");
  await warned(/mounted twice/);
});

test("a middleware that is mounted twice cannot make a handler rerunnable", async (t) => {
  const { post, calls } = await serve(t, { rerunnable: true, handler: mount("s", inProgress) });
  assert.match(await (await post()).text(), /only the outer instance is rerunnable/);
  assert.equal(calls[1].call, "abandon");
});

test("a middleware that is mounted twice cannot add a refusal", async (t) => {
  const handler = mount("s", inProgress, (_, res) => res.writeHead(429).end());
  const { post, calls } = await serve(t, { refusals: [429], handler });
  assert.match(await (await post()).text(), /more refusals/);
  assert.equal(calls[1].not_sent, true);
});

for (const [status, code] of [[401, "UNAUTHENTICATED"], [403, "NOT_ALLOWED"]]) {
  test(`a response is stored when access is restored after ${code}`, async (t) => {
    let end = () => Response.json({ code, outcome: "refused" }, { status });
    const { post, client, calls } = await serve(t, { handler: (_, res) => res.end("done"), end: () => end() });
    assert.equal((await post()).status, 504);
    end = t.mock.fn(processed);
    await client.close();
    assert.equal(end.mock.callCount(), 1);
    assert.match(calls.at(-1).result, /done$/);
  });
}

test("an undeclared 429 names the remedy for a rate limiter", async (t) => {
  const { post, warnings } = await serve(t, { handler: (_, res) => res.writeHead(429).end() });
  assert.deepEqual([(await post()).status, (await post()).status], [429, 429]);
  assert.equal(warnings.filter((warning) => warning.includes("rate limiter")).length, 1);
});

test("a rejected webhook is a failure", async (t) => {
  for (const [status, options, expected] of [
    [404, {}, "abandon"],
    [422, { rerunnable: true }, "abandon"],
    [200, {}, "complete"],
    [402, {}, "complete"],
    [404, { principal: () => "alice" }, "complete"],
    [404, { key: undefined }, "complete"],
  ]) {
    const handler = (_, res) => res.writeHead(status).end();
    const { post, ending } = await serve(t, { key: () => "id", handler, ...options });
    assert.equal((await post()).status, status);
    assert.equal((await ending()).call, expected);
  }
});

const routed = (path, originalUrl) => (req) => Object.assign(req, { route: { path }, originalUrl });
const errorPage = (status) => (_, res) =>
  res.writeHead(status, { "Content-Security-Policy": "default-src 'none'", "Content-Type": "text/html" }).end();

for (const [name, { warning, ...options }] of Object.entries({
  "a trailing slash": { outer: routed("/charges", "/charges/?a=b"), warning: /strict routing/ },
  "a path in another case": { outer: routed("/:id/charges", "/v1/7/CHARGES"), warning: /strict routing/ },
  "the route's own spelling": { outer: routed("/:id/charges", "/V1/ID/charges?next=/") },
  "the root of a router": { outer: routed("/", "/charges") },
  "a wildcard": { outer: routed("/files/*name", "/files/a/") },
  "another spelling with a custom key": { outer: routed("/charges", "/charges/"), key: () => "k" },
  "connect-timeout": { outer: (req) => (req.timedout = false), warning: /timeout in your proxy/ },
  "a refusal from an uncaught error": { outer: routed("/", "/"), handler: errorPage(401), warning: /uncaught error/ },
  "a refusal before any route": { handler: errorPage(401) },
  "a handler's own refusal": { outer: routed("/", "/"), handler: (_, res) => res.writeHead(401).end() },
})) {
  test(`${name} causes ${warning ? "one" : "no"} warning about the setup`, async (t) => {
    const { post, warnings } = await serve(t, { handler: (_, res) => res.end(), refusals: [401], ...options });
    await post();
    await post();
    const found = warnings.filter((text) => text.startsWith("service"));
    assert.equal(found.length, warning ? 1 : 0, found.join());
    if (warning) assert.match(found[0], warning);
  });
}
