// A client's bearer token, which is either fixed or follows a file. Errors never quote it.

import { readFileSync, statSync } from "node:fs";
import { resolve } from "node:path";

import { invalid } from "../core/errors.js";
import { checkString, checkToken, optional } from "../core/validate.js";
import type { ClientOptions } from "./options.js";

const PRIVATE = /^(https:.*|http:\/\/(localhost|127(\.\d+){3}|\[::1\])(:\d+)?)$/;

/** Returns the token for the next request. */
export type TokenSource = () => string | undefined;

export function tokenSource(origins: readonly string[], options: ClientOptions): TokenSource {
  const token = optional("token", options.token, checkToken);
  const file = optional("tokenFile", options.tokenFile, checkString);
  if (token !== undefined && file !== undefined) throw invalid("pass either token or tokenFile, not both");
  const source = file === undefined ? () => token : follow(resolve(file));
  const exposed = origins.filter((origin) => !PRIVATE.test(origin));
  if (exposed.length > 0 && source() !== undefined) {
    throw invalid(`cannot send a token to a remote host without TLS: ${exposed.join(", ")}; use https://`);
  }
  return source;
}

function follow(file: string): TokenSource {
  let token = read(file);
  if (!statSync(file).isFile()) return () => token; // a pipe can be read only once
  let failing = false;
  return () => {
    try {
      token = read(file);
      failing = false;
    } catch (error) {
      // The file may be in the middle of being replaced.
      if (!failing) process.emitWarning(`still using the previous token: ${(error as Error).message}`, "KvonceWarning");
      failing = true;
    }
    return token;
  };
}

function read(file: string): string {
  let text: string;
  try {
    text = readFileSync(file, "utf8");
  } catch (error) {
    // Its message has the path, which may be a token passed by mistake.
    throw invalid(`cannot read tokenFile: ${String((error as NodeJS.ErrnoException).code)}`);
  }
  return checkToken("tokenFile", text);
}
