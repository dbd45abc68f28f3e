import type { Fetch } from "./request.js";
import type { TokenSource } from "./token.js";

/** How to reach a cluster. */
export interface Access {
  origins: readonly string[];
  token: TokenSource;
  fetch: Fetch;
  /** Names any proxy in the error of a call that reached no node. */
  proxyNote: string;
}
