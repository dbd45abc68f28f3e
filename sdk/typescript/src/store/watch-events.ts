// What a watch yields.

import { readBytes, toText } from "../core/bytes.js";
import { type JsonObject, readInteger, readString } from "../core/json.js";
import { Entry } from "./entry.js";

/** A change of one key. */
export class WatchEvent {
  readonly type: "put" | "delete" | "expire";
  readonly key: Uint8Array;
  /** The revision of the change. In a listing, that of the key's last change. */
  readonly revision: bigint;
  /** The key after a put, and undefined for the other types. */
  readonly entry: Entry | undefined;

  /** @internal */
  constructor(json: JsonObject) {
    const type = readString(json, "type");
    if (type !== "put" && type !== "delete" && type !== "expire") throw new TypeError("an event has an unknown type");
    this.type = type;
    this.key = readBytes(json, "key");
    this.revision = readInteger(json, "mod_revision");
    this.entry = type === "put" ? new Entry(json) : undefined;
  }

  /** The key as text. Throws a TypeError if it is not valid UTF-8. */
  get keyText(): string {
    return toText(this.key);
  }
}

/** The changes of one or more whole transactions, or a part of a listing. */
export interface WatchBatch {
  events: WatchEvent[];
  /** A later watch can start `after` this revision, unless `more` is set. */
  revision: bigint;
  /** Discard all earlier state. Set on the first batch of every listing. */
  reset: boolean;
  /** The events are existing keys, as puts. */
  listing: boolean;
  /** The listing continues in the next batch. */
  more: boolean;
}

/** Keys in order, as they all were at one revision. */
export interface ConsistentListing {
  entries: Entry[];
  revision: bigint;
}
