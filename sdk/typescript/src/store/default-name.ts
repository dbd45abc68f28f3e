// The name of a session that was given none.

import { hostname } from "node:os";
import { basename, isAbsolute } from "node:path";
import process from "node:process";

const MAX_PART = 100; // so that the rest of the name always fits

/** Returns program@host:pid. */
export function defaultName(): string {
  return `${part(program)}@${part(hostname)}:${process.pid}`;
}

function program(): string {
  // Without a script, argv[1] is the first argument, which may be a secret.
  const evaluates = process.execArgv.some((flag) => /^(-e|-p|-pe|--eval|--print)(=|$)/.test(flag));
  const script = process.argv[1] ?? "";
  return !evaluates && isAbsolute(script) ? basename(script) : "node";
}

function part(read: () => string): string {
  try {
    const text = read().replace(/[^A-Za-z0-9._-]+/g, "_");
    return text.slice(0, MAX_PART) || "unknown";
  } catch {
    return "unknown"; // A sandbox may deny access.
  }
}
