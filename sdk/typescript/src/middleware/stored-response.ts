// The middleware's errors, and the stored form of responses, as in Go's client/internal/httponce.

import { Buffer } from "node:buffer";
import { createHash } from "node:crypto";
import { STATUS_CODES } from "node:http";
import { gunzipSync, inflateSync } from "node:zlib";

import { InvalidArgumentError, type KvonceError, type Outcome } from "../core/errors.js";
import { canonicalName, cut } from "./request-identity.js";

/** Names are in lower case. An empty list removes a header that outer middleware has set. */
export type Headers = Map<string, string[]>;

export interface HttpResponse {
  status: number;
  headers: Headers;
  body: Buffer;
  /** Replaces a body that was too large to buffer: its SHA-256 digest, in Base64. */
  digest?: string;
}

export const exceeds = ({ body, digest }: HttpResponse, limit: number): boolean => !!digest || body.length > limit;

const OMITTED = "idempotent-without"; // lists the headers that a replay must not have
const PRIVATE = ["set-cookie", "connection", "keep-alive", "upgrade"];
const FRAMING = ["content-length", "transfer-encoding", "trailer"];
/** All languages recognize a response that was too large by this text, so it must not change. */
const STORED_GONE = "the request was done before, and its answer is no longer kept";
const HEAD = /^HTTP\/1\.[01] (\d{3})[^\r]*\r\n((?:[^\r]+\r\n)*)\r\n/;
const DECODERS = new Map<string, (body: Buffer) => Buffer>(Object.entries({ gzip: gunzipSync, deflate: inflateSync }));

/** An error that the middleware reports to a caller. */
export class Problem extends Error {
  override readonly name = "Problem";

  constructor(
    readonly status: number,
    readonly code: string,
    readonly detail: string,
    readonly outcome: Outcome = "refused",
    readonly headers: Record<string, string> = {},
  ) {
    super(detail);
  }
}

export function render(problem: Problem, format?: (problem: Problem) => unknown): HttpResponse {
  const { status, detail, code, outcome } = problem;
  const json = format ? format(problem) : { status, title: STATUS_CODES[status], detail, code, outcome };
  const headers = { "content-type": format ? "application/json" : "application/problem+json", ...problem.headers };
  const entries = Object.entries(headers).map(([name, value]): [string, string[]] => [name, [value]]);
  return { status, headers: new Map(entries), body: Buffer.from(JSON.stringify(json)) };
}

export function gone(headers: Record<string, string> = {}): Problem {
  const detail = "the request was already applied, but its response is no longer stored";
  return new Problem(410, "ANSWER_GONE", detail, "applied", headers);
}

export function empty(status: number): HttpResponse {
  return { status, headers: new Map(), body: Buffer.alloc(0) };
}

/** Describes why a request did not run. The error's own text would reveal node addresses. */
export function rejection(error: KvonceError): Problem {
  const { code } = error;
  const outcome = error.outcome === "unknown" ? "unknown" : "refused";
  const retry = (status: number, detail: string, seconds: number): Problem =>
    new Problem(status, code, detail, outcome, { "retry-after": `${seconds}` });
  switch (code) {
    case "IN_PROGRESS":
      return retry(409, "the request is still in progress; retry later", 1);
    case "UNCERTAIN":
      return retry(409, "an earlier attempt may have taken effect; an operator must resolve the request", 60);
    case "DEAD": // Callers would retry 409.
      return new Problem(422, code, "the request was permanently rejected", outcome);
    case "KEY_TOO_LONG":
      return new Problem(414, code, "the path is too long to record");
  }
  if (error instanceof InvalidArgumentError) {
    // A 4xx status would make the sender drop the request.
    return retry(503, "the service's idempotency middleware is misconfigured; retry later", 60);
  }
  if (outcome === "unknown") return retry(504, "the outcome is unknown; retry with the same key", 1);
  return retry(503, "this attempt was not executed; retry later", 1);
}

/** Returns the response in HTTP/1.1 format. If its body exceeds the limit, keeps only a digest. */
export function record(response: HttpResponse, limit: number): Buffer {
  const { status, headers, body } = response;
  if (exceeds(response, limit)) {
    const sum = response.digest ?? createHash("sha256").update(body).digest("base64");
    const digest = { "repr-digest": `sha-256=:${sum}:` };
    return record(render(new Problem(410, "ANSWER_GONE", STORED_GONE, "applied", digest)), Infinity);
  }
  const lines = [`HTTP/1.1 ${status} ${STATUS_CODES[status] ?? ""}`, `Content-Length: ${body.length}`];
  for (const [name, values] of headers) {
    if (PRIVATE.includes(name) || FRAMING.includes(name)) continue;
    lines.push(...values.map((value) => `${canonicalName(name)}: ${value}`));
    if (values.length === 0) lines.push(`${canonicalName(OMITTED)}: ${canonicalName(name)}`);
  }
  return Buffer.concat([Buffer.from(lines.join("\r\n") + "\r\n\r\n", "latin1"), body]);
}

/** Returns the stored response in a coding that the request accepts, or throws Problem. */
export function replay(stored: Buffer, acceptEncoding: string): HttpResponse {
  const [head, status, lines] = HEAD.exec(stored.toString("latin1")) ?? [];
  if (!head) return { ...empty(200), body: stored }; // an operator supplied the result
  const headers = parseHeaders(lines ?? "");
  let body = stored.subarray(head.length);
  if (status === "410" && body.includes(STORED_GONE)) {
    const digest = headers.get("repr-digest")?.[0];
    throw gone(digest ? { "repr-digest": digest } : {});
  }
  if (headers.has("transfer-encoding")) body = joinChunks(body); // Go stores a response with trailers this way
  for (const name of [...FRAMING, OMITTED]) headers.delete(name);
  const coding = headers.get("content-encoding")?.[0]?.toLowerCase() ?? "identity";
  if (coding !== "identity" && !accepts(acceptEncoding, coding)) {
    body = decode(body, coding);
    headers.delete("content-encoding");
  }
  return { status: Number(status), headers, body };
}

function parseHeaders(lines: string): Headers {
  const headers: Headers = new Map();
  for (const [name, value] of lines.split("\r\n").filter(Boolean).map((line) => cut(line, ": "))) {
    headers.set(name.toLowerCase(), [...(headers.get(name.toLowerCase()) ?? []), value]);
  }
  for (const name of headers.get(OMITTED) ?? []) headers.set(name.toLowerCase(), []);
  return headers;
}

function joinChunks(stream: Buffer): Buffer {
  const chunks: Buffer[] = [];
  for (let at = 0; ; ) {
    const start = stream.indexOf("\n", at) + 1;
    const size = parseInt(stream.toString("latin1", at, start), 16);
    if (!(size > 0)) return Buffer.concat(chunks);
    chunks.push(stream.subarray(start, start + size));
    at = start + size + 2;
  }
}

function accepts(header: string, coding: string): boolean {
  const elements = header.toLowerCase().replaceAll(" ", "").split(",");
  const accepted = new Map(elements.map((element) => [cut(element, ";")[0], !/;q=0(\.0*)?$/.test(element)]));
  return accepted.get(coding) ?? accepted.get("*") ?? false;
}

function decode(body: Buffer, coding: string): Buffer {
  try {
    const decoded = DECODERS.get(coding)?.(body);
    if (decoded) return decoded;
  } catch {
    // The caller can still ask for the stored bytes.
  }
  const detail = `the request was already applied; retry with Accept-Encoding: ${coding} to get its response`;
  throw new Problem(406, "ANSWER_ENCODED", detail, "applied");
}
