// A fingerprint that is stored as it is.

import { type Data, toBytes } from "../core/bytes.js";
import { invalid } from "../core/errors.js";
import { Digest } from "./message.js";

const MAX_BYTES = 64;

/** A `fingerprint` of 1 to 64 bytes that is not hashed, so it matches Go's `Message.Fingerprint`. */
export class RawFingerprint extends Digest {
  /** Methods such as `slice` would otherwise pass a length to the constructor. */
  static readonly [Symbol.species] = Uint8Array;

  constructor(data: Data) {
    super(toBytes("a raw fingerprint", data));
    if (this.length < 1 || this.length > MAX_BYTES) {
      throw invalid(`a raw fingerprint has ${this.length} bytes; it must have 1 to ${MAX_BYTES}`);
    }
  }
}
