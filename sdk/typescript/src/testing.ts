// Helpers for your tests: a disposable cluster, and duplicate deliveries.

import { AssertionError } from "node:assert";
import { type ChildProcess, spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { closeSync, mkdtempSync, openSync, readFileSync, rmSync } from "node:fs";
import { type AddressInfo, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { inspect, isDeepStrictEqual } from "node:util";

import { InProgressError } from "./core/errors.js";
import { parseObject, readObjects } from "./core/json.js";
import { checkFields } from "./core/validate.js";
import type { Receipt } from "./inbox/result.js";

const TIMEOUT_MS = 60_000;
const PAUSE_MS = 20;
/** A single node has no peers to wait for, so short timeouts only make it start sooner. */
const FLAGS = ["--heartbeat-timeout=200ms", "--election-timeout=200ms", "--leader-lease-timeout=200ms"];

export interface LocalNodeOptions {
  /** Flags for the node, such as `--setting=inbox_lease_ms=1000`. */
  flags?: readonly string[] | undefined;
  /** The path of kvnode, if it is not in PATH. */
  binary?: string | undefined;
}

export interface LocalNode {
  /** The endpoint to pass to a client. */
  readonly url: string;
  /** Stops the node and deletes its data. */
  readonly close: () => Promise<void>;
}

/** Starts an empty one-node cluster on loopback. It runs until `close` or the process exits. */
export async function startLocalNode(options: LocalNodeOptions = {}): Promise<LocalNode> {
  checkFields("options", options, ["flags", "binary"]);
  const { flags = [], binary = "kvnode" } = options;
  for (;;) {
    const node = await start(binary, flags);
    if (node) return node;
  }
}

/** Returns undefined if another process took one of the node's ports first. */
async function start(binary: string, flags: readonly string[]): Promise<LocalNode | undefined> {
  const [client, raft, http] = await Promise.all([freeAddress(), freeAddress(), freeAddress()]);
  const [name, directory] = [randomUUID().replaceAll("-", ""), mkdtempSync(join(tmpdir(), "kvonce-"))];
  const args = [...FLAGS, `--id=${name}`, `--data-dir=${join(directory, "data")}`, `--initial-cluster=${name}=${raft}`];
  args.push(`--listen-client=${client}`, `--listen-raft=${raft}`, `--listen-http=${http}`, "--log-level=warn");
  const env = Object.fromEntries(Object.entries(process.env).filter(([key]) => !key.startsWith("KVNODE_")));
  const log = openSync(join(directory, "log"), "w");
  // The node exits when its input closes, which happens even if this process is killed.
  const child = spawn(binary, [...args, "--parent-pipe", ...flags], { env, stdio: ["pipe", log, log] });
  closeSync(log);
  const closed = new Promise((resolve) => child.once("close", resolve));
  const close = async (): Promise<void> => {
    child.ref();
    if (child.pid !== undefined) child.kill("SIGKILL");
    await closed;
    rmSync(directory, { recursive: true, force: true });
  };
  await once(child, "spawn").catch(async (cause: unknown) => {
    await close();
    throw new Error(`cannot find the program ${binary}; install kvnode and add its directory to PATH`, { cause });
  });
  const url = `http://${http}`;
  if (await becomesReady(child, url, name)) {
    child.unref(); // a test that forgets to close the node must still exit
    return { url, close };
  }
  const output = readFileSync(join(directory, "log"), "utf8");
  await close();
  const isOwnPort = [client, raft, http].some((address) => output.includes(`${address}: bind:`));
  if (isOwnPort && output.includes("in use")) return undefined;
  throw new Error(`kvnode did not become ready:\n${output}`);
}

async function becomesReady(child: ChildProcess, url: string, name: string): Promise<boolean> {
  const signal = AbortSignal.timeout(TIMEOUT_MS);
  const isReady = async (): Promise<boolean> => {
    if (!(await fetch(`${url}/readyz`, { signal })).ok) return false;
    const status = parseObject(await (await fetch(`${url}/v1/status`, { signal })).text());
    // The feature level can rise after a node is ready. The name excludes another test's node on the port.
    return readObjects(status, "members").some((m) => m.id === name && m.feature_level === status.feature_level);
  };
  while (child.exitCode === null && child.signalCode === null && !signal.aborted) {
    if (await isReady().catch(() => false)) return true;
    await sleep(PAUSE_MS);
  }
  return false;
}

async function freeAddress(): Promise<string> {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address() as AddressInfo;
  await once(server.close(), "close");
  return `127.0.0.1:${port}`;
}

/**
 * Delivers each message twice concurrently, and then twice more. Returns the messages' results.
 *
 * A delivery that throws InProgressError is repeated. Any other error propagates, and results that
 * differ throw an AssertionError. Receipts may differ in `replayed`; the original is returned. The
 * caller must check that each side effect happened once.
 */
export async function twice<M, T>(handle: (message: M) => T, ...messages: M[]): Promise<Awaited<T>[]> {
  const deliver = async (message: M): Promise<Awaited<T>> => {
    const deadline = performance.now() + TIMEOUT_MS;
    for (;;) {
      try {
        return await handle(message);
      } catch (error) {
        if (!(error instanceof InProgressError) || performance.now() >= deadline) throw error;
      }
      await sleep(PAUSE_MS);
    }
  };
  const deliverPair = (message: M) => Promise.all([deliver(message), deliver(message)]);
  const results: Awaited<T>[] = [];
  for (const m of messages) {
    const all = [...(await deliverPair(m)), ...(await deliverPair(m))] as const;
    if (!all.every((result) => isDeepStrictEqual(asReplayed(result), asReplayed(all[0])))) {
      const message = `the deliveries of ${inspect(m)} returned different results: ${inspect(all)}`;
      throw new AssertionError({ message });
    }
    results.push(all.find((result) => isReceipt(result) && !result.replayed) ?? all[0]);
  }
  return results;
}

function isReceipt(value: unknown): value is Receipt<unknown> {
  return typeof value === "object" && value !== null && Object.keys(value).sort().join() === "replayed,result,txn";
}

function asReplayed(result: unknown): unknown {
  return isReceipt(result) ? { ...result, replayed: true } : result;
}
