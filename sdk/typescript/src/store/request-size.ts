// The sizes above which no node reads a request. A node closes the connection while such a request
// is being sent, which would look like an outage.

import { Buffer } from "node:buffer";

import type { Failure } from "./failure.js";

/** A node's limit on the request line and the headers. */
const MAX_PATH_BYTES = 256 << 10;
/** The highest value of the setting max_request_bytes. */
const MAX_BODY_BYTES = 6 << 20;

/** Returns a node's failure for a smaller excess, so that callers treat both alike. */
export function sizeFailure(path: string, body: string | Uint8Array = ""): Failure | undefined {
  if (path.length > MAX_PATH_BYTES) return tooLarge("URL", path.length, MAX_PATH_BYTES);
  const bodyBytes = Buffer.byteLength(body);
  return bodyBytes > MAX_BODY_BYTES ? tooLarge("body", bodyBytes, MAX_BODY_BYTES) : undefined;
}

function tooLarge(part: string, bytes: number, limit: number): Failure {
  const message = `the request's ${part} has ${bytes} bytes; no cluster accepts more than ${limit}`;
  return { message, code: "REQUEST_TOO_LARGE", outcome: "refused", status: 413, retry: "nowhere" };
}
