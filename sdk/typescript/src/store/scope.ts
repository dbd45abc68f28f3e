// Decides which clients share a registration: those with the same endpoints and credentials.

import { resolve } from "node:path";

import type { ClientOptions } from "./options.js";
import type { Fetch } from "./request.js";

const idByFetch = new WeakMap<Fetch, number>();
let lastFetchId = 0;

/** The options must be valid. The result may contain the token, so never show it. */
export function scopeOf(origins: readonly string[], options: ClientOptions): string {
  return JSON.stringify([origins.toSorted(), credentialsOf(origins, options)]);
}

function credentialsOf(origins: readonly string[], { token, tokenFile, fetch }: ClientOptions): object {
  if (token !== undefined) return { token: token.trim() };
  if (tokenFile !== undefined) return { tokenFile: resolve(tokenFile) };
  // A custom fetch may present a client certificate, which identifies a user if there is no token.
  const usesTls = origins.some((origin) => origin.startsWith("https:"));
  return usesTls && fetch ? { fetch: idOf(fetch) } : {};
}

function idOf(fetch: Fetch): number {
  const id = idByFetch.get(fetch) ?? ++lastFetchId;
  idByFetch.set(fetch, id);
  return id;
}
