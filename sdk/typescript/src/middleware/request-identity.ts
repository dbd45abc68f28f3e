// The message key and fingerprint of an HTTP request, computed as in Go's client/internal/httponce.
// Text in this file has one character per byte (Latin-1), so that any request can be represented.

import { Buffer } from "node:buffer";
import { createHash } from "node:crypto";
import type { IncomingMessage } from "node:http";

import { percentEncode, toText } from "../core/bytes.js";
import { UNSET } from "../inbox/key-check.js";
import { uvarint } from "../inbox/message.js";

const DECIDING = ["If-Match", "If-None-Match", "If-Modified-Since", "If-Unmodified-Since", "Content-Range"];
const DECIDING_METHOD = ["X-Http-Method-Override", "Destination", "Overwrite", "Depth"];
const MAX_PATH_BYTES = 1024;
const MAX_MESSAGE_KEY_BYTES = 4096;
const MAX_JSON_DEPTH = 100;

type Pair = readonly [string, string];

/** Express removes a router's mount path from `url`. */
type Request = IncomingMessage & { originalUrl?: string };

export const FORM_TYPE = "application/x-www-form-urlencoded";
export const isJsonType = (type: string): boolean => type === "application/json" || type.endsWith("+json");
export const mediaType = (req: Request): string => cut(req.headers["content-type"] ?? "", ";")[0].trim().toLowerCase();
export const canonicalName = (header: string): string => header.toLowerCase().replace(/(?<=^|-)./g, upper);

/**
 * Returns the part of a principal that looks like an unset variable, and whether there is nothing
 * else. Names and addresses may contain such a word, so beside other text it counts only as a whole
 * field, as in "user:null".
 */
export function placeholderIn(principal: string): { placeholder: string | undefined; only: boolean } {
  const words = principal.match(/\[object \w+\]|[\da-zA-Z\x80-\uffff]+/g) ?? [];
  const isObject = (word: string): boolean => word.startsWith("[");
  const only = words.length > 0 && words.every((word) => UNSET.includes(word) || isObject(word));
  const parts = [...principal.split(/[:/|]/), ...(only ? words : [])];
  return { placeholder: parts.find((part) => UNSET.includes(part)) ?? words.find(isObject), only };
}

/** Splits at the first separator. */
export function cut(text: string, separator: string): Pair {
  const at = text.indexOf(separator);
  return at < 0 ? [text, ""] : [text.slice(0, at), text.slice(at + separator.length)];
}

/** Returns the header's key, or "" if it is absent. Throws if it is malformed. */
export function idempotencyKey(req: Request): string {
  // Node joins repeated headers with a comma and a space, which neither form matches.
  const text = req.headers["idempotency-key"]?.toString();
  if (text === undefined) return "";
  const quoted = /^"((?:[ !#-[\]-~]|\\["\\])*)"$/.exec(text)?.[1];
  const key = quoted?.replace(/\\(.)/g, "$1") ?? (/^[!#-[\]-~]+$/.test(text) ? text : "");
  if (key === "" || key.length > 255) {
    const advice = 'quote a key that contains spaces, as in "order 9527"';
    throw new Error(`Idempotency-Key must appear once, with 1 to 255 ASCII characters; ${advice}`);
  }
  if (UNSET.includes(key)) {
    throw new Error(`Idempotency-Key ${key} looks like an unset variable; give each request a unique key`);
  }
  return key;
}

export function messageKey(req: Request, principal: string, key: string): Uint8Array {
  const path = canonicalPath(req);
  const shortPath = path.length > MAX_PATH_BYTES ? sha256(path).toString("hex") : path;
  return bytes("request " + netstrings(utf8(principal), req.method ?? "", shortPath, key));
}

/** Keeps the key unchanged if possible, for operators to look up. All others end in a comma. */
export function customMessageKey(principal: string, key: string): Uint8Array {
  const name = principal || key.endsWith(",") ? "key " + netstrings(utf8(principal), utf8(key)) : utf8(key);
  return bytes(name.length > MAX_MESSAGE_KEY_BYTES ? "sha256 " + netstrings(sha256(name).toString("hex")) : name);
}

/** Returns what a request has in common with its retries, however they are encoded. */
export function identity(req: Request, body: Buffer, deciding: readonly string[], withMethod: boolean): Uint8Array {
  const content = joined([mediaType(req), req.headers["content-encoding"] ?? "", canonicalBody(req, body)]);
  const query = orUnchanged(target(req)[1], canonicalQuery);
  const parts = [canonicalPath(req), query, withMethod ? joined([req.method ?? "", content]) : content];
  for (const name of [...DECIDING, ...DECIDING_METHOD, ...deciding]) {
    const value = req.headers[name.toLowerCase()];
    if (value !== undefined) parts.push(canonicalName(name), value.toString());
  }
  return bytes(joined(parts));
}

const upper = (text: string): string => text.toUpperCase();
const bytes = (text: string): Buffer => Buffer.from(text, "latin1");
const utf8 = (text: string): string => Buffer.from(text).toString("latin1");
const sha256 = (text: string): Buffer => createHash("sha256").update(text, "latin1").digest();
const netstrings = (...parts: string[]): string => parts.map((part) => `${part.length}:${part},`).join("");
const joined = (parts: string[]): string => parts.map((p) => String.fromCharCode(...uvarint(p.length)) + p).join("");
const byName = (a: readonly [string, ...string[]], b: typeof a): number => (a[0] < b[0] ? -1 : Number(a[0] > b[0]));
const target = (req: Request): Pair => cut((req.originalUrl ?? req.url ?? "").replace(/^\w+:\/\/[^/?]*/, ""), "?");

/** Input that is invalid for its format is compared as it is. */
function orUnchanged(text: string, canonical: (text: string) => string): string {
  try {
    return canonical(text);
  } catch {
    return text;
  }
}

function unescape(text: string): string {
  if (/%(?![\da-f]{2})/i.test(text)) throw new SyntaxError("invalid percent-encoding");
  return text.replace(/%(..)/g, (_, hex: string) => String.fromCharCode(parseInt(hex, 16)));
}

function canonicalPath(req: Request): string {
  const escape = (s: string): string => unescape(s).replace(/[^!$&'()*+,;=:@[\]]+/g, (t) => percentEncode(bytes(t)));
  const segments = target(req)[0].split("/");
  return segments.map((segment) => orUnchanged(segment, escape)).join("/");
}

function parsePair(pair: string): Pair {
  const [name, value] = cut(pair.replaceAll("+", " "), "=");
  return [unescape(name), unescape(value)];
}

function encodePairs(pairs: Pair[]): string[] {
  const escape = (text: string): string => percentEncode(bytes(text)).replaceAll("%20", "+");
  return pairs.sort(byName).map((pair) => pair.map(escape).join("="));
}

function canonicalQuery(query: string): string {
  const pairs = encodePairs(query.split("&").map(parsePair));
  return pairs.map((pair) => pair.replace(/=$/, "")).join("&");
}

function canonicalBody(req: Request, body: Buffer): string {
  const type = mediaType(req);
  return orUnchanged(body.toString("latin1"), (text) => {
    if (type === FORM_TYPE && !text.includes(";")) {
      return joined([encodePairs(text.split("&").filter(Boolean).map(parsePair)).join("&")]);
    }
    if (type === "multipart/form-data") {
      return canonicalMultipart(text, parameter(req.headers["content-type"], "boundary"));
    }
    return isJsonType(type) ? utf8(canonicalJson(toText(body).replace(/^\uFEFF/, ""))) : text;
  });
}

function parameter(header: string | undefined, name: string): string {
  for (const [, key, quoted, bare] of (header ?? "").matchAll(/;\s*([\w*-]+)=(?:"((?:\\.|[^"\\])*)"|([^;\s]*))/g)) {
    if (key?.toLowerCase() === name) return quoted?.replace(/\\(["\\])/g, "$1") ?? bare ?? "";
  }
  return "";
}

function canonicalMultipart(body: string, boundary: string): string {
  const parts = `\r\n${body}`.split(`\r\n--${boundary}`).slice(1);
  if (!boundary || !parts.pop()?.startsWith("--")) throw new SyntaxError("the form has no final boundary");
  const fields: Pair[] = [];
  const files: [string, ...string[]][] = [];
  for (const part of parts) {
    const [head, content] = cut(part, "\r\n\r\n");
    const header = (name: string) => new RegExp(`\r\n${name}:([^\r]*)`, "i").exec(head)?.[1]?.trim();
    const [name, filename] = ["name", "filename"].map((p) => parameter(header("content-disposition"), p));
    if (!name || !head.startsWith("\r\n") || head === part) throw new SyntaxError("the form has a malformed part");
    const base = filename?.slice(filename.lastIndexOf("/") + 1);
    if (base) files.push([name, base, header("content-type") ?? "", sha256(content).toString("latin1")]);
    else fields.push([name, content]);
  }
  return joined([encodePairs(fields).join("&"), ...files.sort(byName).flat()]);
}

/**
 * Removes white space and needless escapes, and sorts fields. Numbers stay as they were written,
 * because rounding could make different documents equal.
 */
function canonicalJson(text: string): string {
  JSON.parse(text); // The tokenizer relies on valid syntax.
  const tokens = text.match(/"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\]]|[^\s"{}[\],:]+/g) ?? [];
  let at = 0;
  const string = (token = ""): string => {
    const value = JSON.parse(token) as string;
    if (!value.isWellFormed()) throw new SyntaxError("the document has a lone surrogate");
    return value;
  };
  const value = (depth: number): string => {
    const token = tokens[at++] ?? "";
    if (token !== "[" && token !== "{") return token.startsWith('"') ? JSON.stringify(string(token)) : token;
    if (depth > MAX_JSON_DEPTH) throw new SyntaxError("the document is too deep");
    const members: Pair[] = [];
    while (tokens[at] !== "]" && tokens[at] !== "}") {
      members.push([token === "{" ? string(tokens[at++]) : "", value(depth + 1)]);
    }
    at++;
    if (token === "[") return `[${members.map(([, element]) => element).join()}]`;
    if (new Map(members).size < members.length) throw new SyntaxError("the document repeats a name");
    const fields = members.sort(byName).map(([name, member]) => `${JSON.stringify(name)}:${member}`);
    return `{${fields.join()}}`;
  };
  return value(1);
}
