// Buffers a request's body and its response, without the handler noticing.

import { Buffer } from "node:buffer";
import type { IncomingMessage, OutgoingHttpHeader, ServerResponse } from "node:http";

import { FORM_TYPE, isJsonType, mediaType } from "./requestidentity.js";
import { type Headers, type HttpResponse, Problem } from "./storedresponse.js";

/** How long a handler may take to end its response after its socket has closed. */
const CLOSED_SOCKET_GRACE_MS = 60_000;

/**
 * Returns the request's body, and leaves it in the stream for a later body parser. Returns
 * undefined if the caller disconnects first.
 */
export async function readBody(req: IncomingMessage, limit: number): Promise<Buffer | undefined> {
  const length = Number(req.headers["content-length"] ?? 0);
  if (length === 0 && !req.headers["transfer-encoding"]) return Buffer.alloc(0);
  const consumed = req.readableDidRead || req.readableEnded;
  const body = consumed ? parsedBody(req) : await peek(req, limit);
  if (Math.max(length, body?.length ?? 0) <= limit) return body;
  req.resume(); // A caller that is still sending would not read the response.
  throw new Problem(413, "REQUEST_TOO_LARGE", `request body exceeds ${limit} bytes, the limit with a key`);
}

/** Reads the stream until it is complete or exceeds the limit, but keeps it from emitting "end". */
function peek(req: IncomingMessage, limit: number): Promise<Buffer | undefined> {
  return new Promise((resolve) => {
    const chunks: Buffer[] = [];
    let size = 0;
    const read = (): boolean => {
      if (req.readableLength > 0) {
        size += req.readableLength;
        chunks.push(req.read() as Buffer);
      }
      if (!req.complete && !req.destroyed && size <= limit) return false;
      req.off("readable", read).off("close", read);
      const body = Buffer.concat(chunks);
      if (!req.destroyed) req.unshift(body); // It is too late for this in the next tick.
      resolve(req.destroyed ? undefined : body);
      return true;
    };
    if (read()) return;
    req.read(0); // Otherwise the listener schedules this call, which then ends an empty stream.
    req.on("readable", read).on("close", read);
  });
}

/** Encodes the body again, after an earlier body parser has consumed it. */
function parsedBody(req: IncomingMessage & { body?: unknown }): Buffer {
  const { body } = req;
  if (Buffer.isBuffer(body)) return body;
  if (isJsonType(mediaType(req)) && body !== undefined) return Buffer.from(JSON.stringify(body));
  if (typeof body === "string") return Buffer.from(body);
  if (mediaType(req) === FORM_TYPE && body) return Buffer.from(new URLSearchParams(formFields("", body)).toString());
  if (!req.readableDidRead) return Buffer.alloc(0);
  const detail = "an outer handler consumed the request body; restore it, or run this middleware first";
  throw new Problem(500, "BODY_CONSUMED", detail);
}

/** Reverses the parsing of repeated names, and of nested ones such as a[b]. */
function formFields(name: string, value: unknown): [string, string][] {
  if (typeof value !== "object" || value === null) return [[name, String(value)]];
  return Object.entries(value).flatMap(([key, member]) => {
    const isRepeated = Array.isArray(value) && typeof member === "string";
    return formFields(isRepeated ? name : name ? `${name}[${key}]` : key, member);
  });
}

/** Holds back everything that the handler writes, until `send` or `drop`. */
export class BufferedResponse {
  /** The response, with the headers that the handler changed. Undefined if it is incomplete. */
  readonly ended: Promise<HttpResponse | undefined>;
  readonly #res: ServerResponse;
  readonly #before: Headers;
  readonly #originals: [string, PropertyDescriptor | undefined][];
  readonly #chunks: Buffer[] = [];
  #status: number | undefined; // undefined until the handler starts the response
  #isEnded = false;
  #timedOut = false;
  #lostBody = false; // the socket closed before the handler had read the request
  readonly #onTimeout = (): void => {
    this.#timedOut = true;
  };

  constructor(res: ServerResponse) {
    this.#res = res;
    this.#before = headersOf(res);
    let resolve!: (response: HttpResponse | undefined) => void;
    this.ended = new Promise((r) => (resolve = r));
    res.req.socket.on("timeout", this.#onTimeout);
    res.once("close", () => {
      this.#lostBody = res.req.readableLength > 0;
      // Express destroys the socket if a handler throws after starting its response. Any other
      // handler may still be running, and a retry must not overlap it.
      if (this.#isEnded || (this.#status !== undefined && !this.#timedOut)) resolve(undefined);
      else setTimeout(resolve, CLOSED_SOCKET_GRACE_MS, undefined).unref();
    });
    const overrides = Object.getOwnPropertyDescriptors(this.#overrides(resolve));
    this.#originals = Object.keys(overrides).map((name) => [name, Object.getOwnPropertyDescriptor(res, name)]);
    Object.defineProperties(res, overrides);
    // Once Node sees a disconnect, body parsers skip the body and pipelines abort. It does not see
    // one while the socket is paused.
    res.req.socket.pause();
  }

  send(): void {
    this.#restore();
    if (this.#status === undefined || !this.#isEnded) return;
    this.#res.statusCode = this.#status;
    this.#res.end(Buffer.concat(this.#chunks));
  }

  /** Discards the response, so that another one can be sent. */
  drop(): void {
    this.#restore();
    this.#res.statusMessage = "";
    for (const name of this.#res.getHeaderNames()) this.#res.removeHeader(name);
    for (const [name, values] of this.#before) this.#res.setHeader(name, values);
  }

  #restore(): void {
    for (const [name, descriptor] of this.#originals) {
      if (descriptor) Object.defineProperty(this.#res, name, descriptor);
      else Reflect.deleteProperty(this.#res, name);
    }
    this.#res.req.socket.off("timeout", this.#onTimeout).resume();
  }

  #overrides(resolve: (response: HttpResponse | undefined) => void): object {
    const res = this.#res;
    const [setHeader, destroy] = [res.setHeader.bind(res), res.destroy.bind(res)];
    const [isStarted, isEnded] = [() => this.#status !== undefined, () => this.#isEnded];
    return {
      get headersSent() {
        return isStarted();
      },
      get writableEnded() {
        return isEnded();
      },
      setHeader: (name: string, value: OutgoingHttpHeader) => {
        if (isStarted()) throw new Error("Cannot set headers after they are sent to the client");
        return setHeader(name, value);
      },
      writeHead: (status: number, ...rest: unknown[]) => this.#writeHead(status, rest),
      flushHeaders: () => this.#write([]),
      write: (...args: unknown[]) => {
        process.nextTick(callbackOf(args));
        return this.#write(args);
      },
      end: (...args: unknown[]) => {
        this.#write(args);
        this.#isEnded = true;
        resolve(this.#lostBody ? undefined : this.#response());
        return res.once("finish", callbackOf(args));
      },
      destroy: (error?: Error) => {
        resolve(undefined);
        return destroy(error);
      },
    };
  }

  #writeHead(status: number, rest: unknown[]): ServerResponse {
    // Throw as Node does, and do so before the response is stored.
    if (!(status >= 100 && status <= 999)) throw new RangeError(`Invalid status code: ${status}`);
    const res = this.#res;
    const [reason, headers] = typeof rest[0] === "string" ? rest : [undefined, rest[1] ?? rest[0]];
    if (typeof reason === "string") res.statusMessage = reason;
    if (Array.isArray(headers)) {
      const list = (Array.isArray(headers[0]) ? headers.flat() : headers) as string[];
      const pairs = list.flatMap((name, i) => (i % 2 ? [] : [[name, list[i + 1] ?? ""] as const]));
      for (const [name] of pairs) res.removeHeader(name);
      for (const [name, value] of pairs) res.appendHeader(name, value);
    } else {
      for (const [name, value] of Object.entries(headers ?? {})) res.setHeader(name, value as OutgoingHttpHeader);
    }
    this.#status ??= res.statusCode = status | 0;
    return res;
  }

  #write([chunk, encoding]: unknown[]): boolean {
    // Inner middleware may have wrapped writeHead to add its headers.
    if (this.#status === undefined) this.#res.writeHead(this.#res.statusCode);
    if (chunk && typeof chunk !== "function" && !this.#isEnded) {
      const coding = typeof encoding === "string" ? (encoding as BufferEncoding) : undefined;
      this.#chunks.push(typeof chunk === "string" ? Buffer.from(chunk, coding) : Buffer.from(chunk as Uint8Array));
    }
    return true;
  }

  /** Outer middleware runs again for a retry, so its headers are left out. */
  #response(): HttpResponse {
    const [status, headers] = [this.#status ?? 200, headersOf(this.#res)];
    const body = Buffer.concat(status === 204 || status === 304 ? [] : this.#chunks);
    if (body.length > 0 && !headers.has("content-type")) headers.set("content-type", []); // Go would guess one
    for (const [name, values] of this.#before) {
      if (!headers.has(name)) headers.set(name, []);
      else if (headers.get(name)?.join("\n") === values.join("\n")) headers.delete(name);
    }
    return { status, headers, body };
  }
}

function callbackOf(args: unknown[]): () => void {
  return (args.find((arg) => typeof arg === "function") ?? (() => undefined)) as () => void;
}

function headersOf(res: ServerResponse): Headers {
  return new Map(Object.entries(res.getHeaders()).map(([name, value]) => [name, [value].flat().map(String)]));
}
