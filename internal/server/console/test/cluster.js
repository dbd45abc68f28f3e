// Runs a real three-node cluster with TLS, authentication, backups and an audit log.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import https from "node:https";
import net from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

const run = promisify(execFile);
const nodeIDs = ["n1", "n2", "n3"];

export const deadlineMs = 90_000;

/** Repeats a check until it passes, and returns its result. */
export async function eventually(check) {
  const end = Date.now() + deadlineMs;
  for (let pauseMs = 100; ; await sleep(pauseMs), pauseMs = Math.min(1.5 * pauseMs, 400)) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > end) throw error;
    }
  }
}

async function isFree(port) {
  const server = net.createServer().listen(port, "127.0.0.1");
  const free = await once(server, "listening").then(() => true, () => false);
  await new Promise((resolve) => server.close(resolve));
  return free;
}

// The range is below the ephemeral ports, which outgoing connections could take meanwhile.
async function freeBasePort() {
  for (;;) {
    const base = 20_000 + Math.floor(Math.random() * 9000);
    const ports = [0, 100, 200].flatMap((kind) => [1, 2, 3].map((node) => base + kind + node));
    if ((await Promise.all(ports.map(isFree))).every(Boolean)) return base;
  }
}

export class Cluster {
  tokens = {};
  #directory = mkdtempSync(join(tmpdir(), "kvonce-console-"));
  #output = "";
  #processes = [];
  #base;
  #agent;

  async start() {
    for (const program of ["kvnode", "kvclient"]) {
      // Unlike go build, go run caches the linked program, which the Go tests need too.
      await run("go", ["run", "-exec", `sh -c 'cp "$0" "$DESTINATION"'`, `./cmd/${program}`], {
        cwd: new URL("../../../..", import.meta.url), env: { ...process.env, DESTINATION: join(this.#directory, program) },
      });
    }
    this.#base = await freeBasePort();
    const supervisor = this.#spawn("./kvnode", ["local", "--secure", "--base-port", this.#base, "--",
      "--audit-log", "-", "--backup-dir", join(this.#directory, "backups"),
      // The console never retries an action, so the leader must survive a stall of the machine.
      "--heartbeat-timeout", "6s", "--election-timeout", "6s", "--leader-lease-timeout", "6s"]);
    for (const stream of [supervisor.stdout, supervisor.stderr]) {
      stream.on("data", (text) => (this.#output += text));
    }
    await eventually(() => assert.match(this.#output, /Console: /));
    const ca = readFileSync(join(this.#directory, "kvonce-data/certs/ca.crt"));
    this.#agent = new https.Agent({ ca, keepAlive: true });
    this.tokens.root = await this.kvclient("auth", "enable");
  }

  async stop() {
    this.#agent?.destroy();
    for (const child of this.#processes.toReversed()) {
      if (child.kill()) await once(child, "exit");
    }
    rmSync(this.#directory, { recursive: true });
  }

  url(node) {
    return `https://127.0.0.1:${this.#base + 201 + nodeIDs.indexOf(node)}/`;
  }

  #spawn(program, args, env) {
    const child = spawn(program, args, { cwd: this.#directory, env });
    process.once("exit", () => child.kill());
    this.#processes.push(child);
    return child;
  }

  #clientEnvironment() {
    return {
      KVCLIENT_ENDPOINTS: [1, 2, 3].map((i) => `127.0.0.1:${this.#base + i}`).join(),
      KVCLIENT_TIMEOUT: `${deadlineMs}ms`,
      KVCLIENT_TOKEN: this.tokens.root,
    };
  }

  async kvclient(...args) {
    return (await run("./kvclient", args, { cwd: this.#directory, env: this.#clientEnvironment() })).stdout.trim();
  }

  /** Keeps a client registered until the cluster stops. */
  holdClient() {
    this.#spawn("./kvclient", ["put", "--ephemeral", "--ttl", "1h", "services/api", "up"], this.#clientEnvironment());
  }

  /** Registers a client until the test ends. It acknowledges nothing unless a write says so. */
  async register(t, name) {
    const secret = crypto.randomUUID().replaceAll("-", "");
    const post = (path, body) => this.call("POST", path, body, { secret });
    const { client_id: id, cluster_id: clusterID } = await post(`clients/register?ttl=60s&name=${encodeURIComponent(name)}`);
    assert.ok(id);
    const identity = `client_id=${id}&cluster_id=${clusterID}`;
    const keepAlive = setInterval(() => post(`clients/keepalive?${identity}&first_outstanding=1`), 5000);
    const expire = () => {
      clearInterval(keepAlive);
      return this.call("POST", `clients/expire?ids=${id}`);
    };
    t.after(expire);
    let sequence = 0;
    const write = (then, firstOutstanding = 1) =>
      post(`txn?${identity}&sequence=${++sequence}&first_outstanding=${firstOutstanding}&salt=${"ab".repeat(16)}`, { then });
    return { id, write, expire };
  }

  async addUser(name, ...permissions) {
    await this.kvclient("role", "set", name, ...permissions);
    await this.kvclient("user", "set", name, name);
    this.tokens[name] = await this.kvclient("token", "create", name);
  }

  /** Sends a request that is safe to repeat, until a leader has decided it. */
  call(method, path, body, { user = "root", node = "n1", secret } = {}) {
    const headers = { Authorization: `Bearer ${this.tokens[user]}`, Accept: "application/json" };
    if (secret) headers["Kvonce-Secret"] = secret;
    if (path === "txn") headers["Idempotency-Key"] = crypto.randomUUID();
    return eventually(async () => {
      const request = https.request(this.url(node), { method, path: `/v1/${path}`, headers, agent: this.#agent });
      const [response] = await once(request.end(typeof body === "object" ? JSON.stringify(body) : body), "response");
      const text = Buffer.concat(await response.toArray()).toString();
      const result = { ...(text && JSON.parse(text)), httpStatus: response.statusCode };
      assert.ok(result.httpStatus < 503 || result.code === "INBOX_FULL", text);
      return result;
    });
  }

  async put(key, value, query = "") {
    const { httpStatus } = await this.call("PUT", `kv/${key}${query}`, value);
    assert.ok(httpStatus < 300);
  }

  /** Starts an attempt at "consumer/key". */
  begin(message, options = {}) {
    return this.call("POST", `inbox/begin/${message}`, { owner: crypto.randomUUID(), ...options });
  }

  async state(message) {
    return (await this.call("GET", `inbox/message/${message}`)).state;
  }

  /** The first attempt fails, and the second one's worker disappears. */
  async makeUncertain(message, reason = "connection refused") {
    await this.fail(message, reason);
    await this.begin(message, { external: true, span_ms: 0, lease_ms: 1000 });
    await eventually(async () => {
      const { state, lease_ms: leaseMs } = await this.call("GET", `inbox/message/${message}`);
      assert.deepEqual([state, leaseMs], ["uncertain", 0]);
    });
  }

  async fail(message, reason, body = "", giveUp = false) {
    const { fence } = await this.begin(message, { body });
    await this.call("POST", `inbox/abandon/${message}`, { fence, reason, body, give_up: giveUp });
    assert.equal(await this.state(message), giveUp ? "dead" : "released");
  }

  makeDeadLetter(message, reason, body) {
    return this.fail(message, reason, body, true);
  }

  leader() {
    return eventually(async () => {
      const { leader, nodes } = await this.call("GET", "cluster");
      assert.ok(leader && nodes.every((node) => node.ready));
      return leader;
    });
  }

  /** Signals a node. The supervisor restarts one that exits. */
  signal(node, signal) {
    const starts = [...this.#output.matchAll(new RegExp(`${node} started \\(pid (\\d+)\\)`, "g"))];
    process.kill(Number(starts.at(-1)[1]), signal);
  }

  /** A node takes a snapshot once its log took 2 s to apply, which a busy machine can cause. */
  hasSnapshot(node) {
    return readdirSync(join(this.#directory, "kvonce-data", node, "raft/snapshots")).some((name) => !name.endsWith(".tmp"));
  }

  auditEvents() {
    return nodeIDs.flatMap((node) => readFileSync(join(this.#directory, "kvonce-data", node, "log"), "utf8").split("\n"))
      .filter((line) => /^\{.*"action":.*\}$/.test(line)).map((line) => JSON.parse(line));
  }
}
