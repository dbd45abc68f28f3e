// Buffers a request's body and its response, without the handler noticing.

import { Buffer } from "node:buffer";
import { createHash, type Hash } from "node:crypto";
import type { IncomingMessage, OutgoingHttpHeader, ServerResponse } from "node:http";

import { FORM_TYPE, isJsonType, mediaType } from "./request-identity.js";
import { type Connection, connectionOf } from "./socket.js";
import { empty, type Headers, type HttpResponse, Problem } from "./stored-response.js";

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

/** A stream counts as read after `peek`, so a second instance of the middleware finds its body here. */
const peeked = new WeakMap<IncomingMessage, Buffer>();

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
      peeked.set(req, body);
      // Put the body back for the next reader now, because the stream may end in the next tick.
      if (!req.destroyed) req.unshift(body);
      resolve(req.destroyed ? undefined : body);
      return true;
    };
    if (read()) return;
    // Start reading now. Adding the "readable" listener would otherwise schedule this call for the
    // next tick, where it would end an empty stream.
    req.read(0);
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
  const original = peeked.get(req);
  if (original) return original;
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

type Descriptors = [string, PropertyDescriptor | undefined][];

/** The owner of a response decides what these events mean for the handler. Each is reported once. */
export interface Supervision {
  /** How long the caller may read nothing before its connection is closed. */
  stallMs: number;
  onStall: () => void;
  onUnattended: () => void;
  /** The caller has disconnected, and the handler has written a part of the body. */
  onUnattendedStream: () => void;
}

/** Holds back what the handler writes, until `send` or `drop`. */
export class BufferedResponse {
  /** The response, with the headers that the handler changed. Undefined if it is incomplete. */
  readonly ended: Promise<HttpResponse | undefined>;
  readonly #stopHiding: () => void;
  readonly #res: ServerResponse;
  readonly #connection: Connection;
  readonly #supervision: Supervision;
  readonly #limit: number;
  readonly #before: Headers;
  readonly #originals: Descriptors;
  readonly #chunks: Buffer[] = [];
  /** Listeners for "drain" that outer middleware has moved elsewhere, as compression does. */
  readonly #diverted = new Set<() => void>();
  #size = 0;
  #buffered = 0;
  #digest: Hash | undefined; // of the part of the body that was passed on
  #status: number | undefined; // undefined until the handler starts the response
  #stallTimer: NodeJS.Timeout | undefined;
  #isStream = false; // the handler has written a part of the body before ending it
  #hasGap = false; // a part of the body could not be passed on
  #isEnded = false;
  #isCutShort = false;
  #isUnattended = false; // the caller has closed at least its own direction
  #isRevealed = false; // and the handler may know that
  #timedOut = false;
  #lostBody = false; // the socket closed before the handler had read the request
  readonly #onTimeout = (): void => {
    this.#timedOut = true;
  };

  /** A body above the limit cannot be stored, and is passed on to the caller except for its end. */
  constructor(res: ServerResponse, limit: number, supervision: Supervision) {
    this.#res = res;
    this.#connection = connectionOf(res.req.socket);
    this.#supervision = supervision;
    this.#limit = limit;
    this.#before = headersOf(res);
    let resolve!: (response: HttpResponse | undefined) => void;
    this.ended = new Promise((r) => (resolve = r));
    const onDisconnect = (): void => {
      if (this.#digest && !this.#connection.isWritable) this.#drainSoon();
      if (this.#isUnattended) return;
      this.#isUnattended = true;
      supervision.onUnattended();
      if (this.#isStream) supervision.onUnattendedStream();
    };
    res.req.socket.on("timeout", this.#onTimeout);
    res.prependOnceListener("close", () => {
      // Express destroys the socket if a handler throws after starting its response. Any other
      // handler may still be running, and a retry must not overlap it.
      if (this.#isEnded || (this.#status !== undefined && !this.#timedOut)) resolve(undefined);
      else onDisconnect();
    });
    res.req.socket.prependListener("close", this.#onClose);
    const overrides = Object.getOwnPropertyDescriptors(this.#overrides(resolve));
    this.#originals = descriptorsOf(res, Object.keys(overrides));
    Object.defineProperties(res, overrides);
    this.#stopHiding = this.#connection.watch(onDisconnect);
  }

  /** Frees the socket of a handler that may never respond, without letting it see that. */
  releaseSocket(): void {
    if (!this.#isStream) this.#connection.release();
  }

  /** Lets the handler see that the caller has disconnected. */
  revealDisconnect(): void {
    this.#isRevealed = true;
    this.#stopHiding();
  }

  send(): void {
    this.#restore();
    if (this.#status === undefined || !this.#isEnded) return;
    this.#res.statusCode = this.#status;
    if (this.#isCutShort || this.#hasGap) this.#res.destroy();
    else this.#res.end(Buffer.concat(this.#chunks));
  }

  /** Discards the response, unless a part of it has been passed on. Reports whether it did. */
  drop(): boolean {
    if (this.#digest) return false;
    this.#restore();
    this.#res.statusMessage = "";
    for (const name of this.#res.getHeaderNames()) this.#res.removeHeader(name);
    for (const [name, values] of this.#before) this.#res.setHeader(name, values);
    return true;
  }

  /** Runs before any listener of the handler, which may end the response. */
  readonly #onClose = (): void => {
    this.#lostBody = this.#res.req.readableLength > 0;
  };

  #restore(): void {
    clearInterval(this.#stallTimer);
    define(this.#res, this.#originals);
    this.#res.req.socket.off("timeout", this.#onTimeout).off("close", this.#onClose);
    this.#stopHiding();
  }

  #overrides(resolve: (response: HttpResponse | undefined) => void): object {
    const res = this.#res;
    const [setHeader, destroy, on] = [res.setHeader.bind(res), res.destroy.bind(res), res.on.bind(res)];
    const [isStarted, isEnded] = [() => this.#status !== undefined, () => this.#isEnded];
    return {
      get headersSent() {
        return isStarted();
      },
      get writableEnded() {
        return isEnded();
      },
      setHeader: (name: string, value: OutgoingHttpHeader) => {
        // An outer timer may fire while the response is being stored, and nothing catches its error.
        if (isEnded()) return res;
        if (isStarted()) throw new Error("Cannot set headers after they are sent to the client");
        return setHeader(name, value);
      },
      on: (event: string, listener: () => void) => {
        on(event, listener);
        if (event === "drain" && !res.rawListeners(event).includes(listener)) this.#diverted.add(listener);
        return res;
      },
      writeHead: (status: number, ...rest: unknown[]) => (isEnded() ? res : this.#writeHead(status, rest)),
      flushHeaders: () => {
        this.#write([]);
      },
      write: (...args: unknown[]) => {
        process.nextTick(callbackOf(args));
        const hasRoom = this.#write(args);
        if (!this.#isStream && !this.#isEnded && this.#size > 0) {
          this.#isStream = true;
          if (this.#isUnattended) this.#supervision.onUnattendedStream();
        }
        return hasRoom;
      },
      end: (...args: unknown[]) => {
        if (!this.#isEnded) {
          this.#write(args);
          this.#isEnded = true;
          this.#isCutShort = !this.#isComplete();
          resolve(this.#lostBody || this.#isCutShort ? undefined : this.#response());
        }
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
    if (!chunk || typeof chunk === "function" || this.#isEnded || this.#isBodiless()) return true;
    const coding = typeof encoding === "string" ? (encoding as BufferEncoding) : undefined;
    const bytes = typeof chunk === "string" ? Buffer.from(chunk, coding) : Buffer.from(chunk as Uint8Array);
    // The latest bytes are always held back, so that the response is recorded before it ends.
    const hasRoom = this.#buffered <= this.#limit || bytes.length === 0 || this.#passOn();
    this.#chunks.push(bytes);
    this.#size += bytes.length;
    this.#buffered += bytes.length;
    return hasRoom;
  }

  /** Empties the buffer. Like `write`, it returns false if the handler should wait for "drain". */
  #passOn(): boolean {
    const [res, bytes] = [this.#res, Buffer.concat(this.#chunks.splice(0))];
    this.#buffered = 0;
    (this.#digest ??= createHash("sha256")).update(bytes);
    if (!this.#connection.isWritable) {
      this.#hasGap = true;
      // Make the handler wait for "drain", or an endless stream could block the event loop.
      this.#drainSoon();
      return false;
    }
    this.#stallTimer ??= this.#connection.watchOutput(this.#supervision.stallMs, () => {
      this.#supervision.onStall();
      this.#connection.release();
    });
    const overrides = descriptorsOf(res, this.#originals.map(([name]) => name));
    define(res, this.#originals);
    try {
      res.statusCode = this.#status ?? res.statusCode;
      return res.write(bytes);
    } finally {
      define(res, overrides);
    }
  }

  #drainSoon(): void {
    setImmediate(() => {
      this.#res.emit("drain");
      for (const listener of [...this.#diverted]) listener.call(this.#res);
    });
  }

  #isBodiless(): boolean {
    return this.#status === 204 || this.#status === 304;
  }

  /** A handler that has seen its socket close may have ended the response for that reason. */
  #isComplete(): boolean {
    const length = Number(this.#res.getHeader("content-length"));
    if (this.#isBodiless() || length >= 0) return this.#isBodiless() || this.#size >= length;
    const isClosed = this.#isRevealed || this.#res.req.socket.destroyed;
    return !isClosed || !(this.#isStream || (this.#status === 200 && this.#size === 0));
  }

  /** Outer middleware runs again for a retry, so its headers are left out. */
  #response(): HttpResponse {
    const [status, headers, body] = [this.#status ?? 200, headersOf(this.#res), Buffer.concat(this.#chunks)];
    if (this.#digest) return { ...empty(status), digest: this.#digest.copy().update(body).digest("base64") };
    if (body.length > 0 && !headers.has("content-type")) headers.set("content-type", []); // Go would guess one
    for (const [name, values] of this.#before) {
      if (!headers.has(name)) headers.set(name, []);
      else if (headers.get(name)?.join("\n") === values.join("\n")) headers.delete(name);
    }
    return { status, headers, body };
  }
}

function descriptorsOf(res: ServerResponse, names: string[]): Descriptors {
  return names.map((name) => [name, Object.getOwnPropertyDescriptor(res, name)]);
}

function define(res: ServerResponse, descriptors: Descriptors): void {
  for (const [name, descriptor] of descriptors) {
    if (descriptor) Object.defineProperty(res, name, descriptor);
    else Reflect.deleteProperty(res, name);
  }
}

function callbackOf(args: unknown[]): () => void {
  return (args.find((arg) => typeof arg === "function") ?? (() => undefined)) as () => void;
}

function headersOf(res: ServerResponse): Headers {
  return new Map(Object.entries(res.getHeaders()).map(([name, value]) => [name, [value].flat().map(String)]));
}
