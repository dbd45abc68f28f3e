import { readBytes, toText } from "../core/bytes.js";
import { type JsonObject, readInteger } from "../core/json.js";

/** A key and its metadata. */
export class KeyInfo {
  readonly key: Uint8Array;
  /** The number of writes since the key was created, starting at 1. */
  readonly version: bigint;
  readonly createRevision: bigint;
  readonly modRevision: bigint;
  /** The remaining time to live, or undefined if the key does not expire. */
  readonly ttlMs: number | undefined;

  /** @internal */
  constructor(json: JsonObject, key: Uint8Array = readBytes(json, "key")) {
    this.key = key;
    this.version = readInteger(json, "version");
    this.createRevision = readInteger(json, "create_revision");
    this.modRevision = readInteger(json, "mod_revision");
    this.ttlMs = json.ttl_ms === undefined ? undefined : Number(readInteger(json, "ttl_ms"));
  }

  /** The key as text. Throws a TypeError if it is not valid UTF-8. */
  get keyText(): string {
    return toText(this.key);
  }
}

/** A key with its value and metadata. */
export class Entry extends KeyInfo {
  readonly value: Uint8Array;

  /** @internal */
  constructor(json: JsonObject, key?: Uint8Array, value: Uint8Array = readBytes(json, "value")) {
    super(json, key);
    this.value = value;
  }

  /** The value as text. Throws a TypeError if it is not valid UTF-8. */
  get text(): string {
    return toText(this.value);
  }
}
