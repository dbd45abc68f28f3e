// Who a registered client is, and the requests that concern its registration itself.

import { Buffer } from "node:buffer";
import { randomFillSync } from "node:crypto";

import { parseObject, readInteger, readString } from "../core/json.js";
import type { Reply, Request } from "./request.js";
import type { SequenceNumbers } from "./sequence-numbers.js";

/** Identifies a registration to the cluster. Inspecting it does not reveal the secret. */
export class Identity {
  readonly clusterId: string;
  readonly clientId: string;
  readonly query: string;
  readonly #secret: string;

  constructor(clusterId: string, clientId: string, secret: string) {
    this.clusterId = clusterId;
    this.clientId = clientId;
    this.query = new URLSearchParams({ cluster_id: clusterId, client_id: clientId }).toString();
    this.#secret = secret;
  }

  get secret(): string {
    return this.#secret;
  }

  get headers(): Record<string, string> {
    return secretHeader(this.#secret);
  }
}

/** The cluster's response to a registration. */
export interface Registered {
  identity: Identity;
  ttlMs: number;
  window: number;
  /** When the successful attempt was sent, on the performance.now() clock. */
  sentAt: number;
}

const randomBuffer = Buffer.alloc(16);

/**
 * Returns a new secret or salt. It generates no bytes in advance, as `randomUUID` does, because all
 * copies of a virtual machine's snapshot would share those.
 */
export function randomHex(): string {
  return randomFillSync(randomBuffer).toString("hex");
}

/** All requests with one secret get the same registration, until that is first used. */
export function registerRequest(secret: string, query: string): Request<Registered> {
  const path = `/v1/clients/register?${query}`;
  const decode = (reply: Reply): Registered => decodeRegistered(secret, reply);
  return { kind: "read", method: "POST", path, headers: secretHeader(secret), decode };
}

/**
 * Returns a keepalive or a close, which also acknowledges the settled writes. Its result is the
 * time at which the successful attempt was sent.
 */
export function upkeepRequest(
  route: "keepalive" | "close",
  identity: Identity,
  numbers: SequenceNumbers,
  flag = "",
): Request<number> {
  const path = `/v1/clients/${route}?${identity.query}${flag}`;
  const stamp = (): string => `&first_outstanding=${numbers.firstOutstanding}`;
  const decode = (reply: Reply): number => {
    parseObject(reply.body);
    return reply.sentAt;
  };
  return { kind: "read", method: "POST", path, headers: identity.headers, stamp, urgent: true, decode };
}

function decodeRegistered(secret: string, { body, sentAt }: Reply): Registered {
  const json = parseObject(body);
  return {
    identity: new Identity(readString(json, "cluster_id"), readString(json, "client_id"), secret),
    ttlMs: Number(readInteger(json, "ttl_ms")),
    window: Number(readInteger(json, "window")),
    sentAt,
  };
}

function secretHeader(secret: string): Record<string, string> {
  return { "Kvonce-Secret": secret };
}
