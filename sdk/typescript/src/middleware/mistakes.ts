// Detects the uses of Express in which a retry can repeat a handler's side effects.

import type { IncomingMessage, ServerResponse } from "node:http";

import { cut } from "./request-identity.js";

type Request = IncomingMessage & { originalUrl?: string; route?: { path?: unknown } };

/** Whether the request matched its route only because Express ignores case and a trailing slash. */
export function isRespelled(req: Request): boolean {
  const pattern = req.route?.path;
  // A router's root and a pattern with wildcards or optional parts have no single spelling.
  if (typeof pattern !== "string" || !/^\/[\w/:.-]+$/.test(pattern)) return false;
  const [path] = cut(req.originalUrl ?? "", "?");
  if (path.endsWith("/") !== pattern.endsWith("/")) return true;
  const expected = pattern.split("/").slice(1);
  const actual = path.split("/").slice(-expected.length); // The rest is the router's mount path.
  return expected.some((part, i) => part !== actual[i] && part.toLowerCase() === actual[i]?.toLowerCase());
}

/** Whether a route ended in Express's default error page. Earlier middleware never sees the error itself. */
export function isUncaughtError(req: Request, res: ServerResponse): boolean {
  return (
    req.route !== undefined &&
    res.getHeader("content-security-policy") === "default-src 'none'" &&
    String(res.getHeader("content-type")).startsWith("text/html")
  );
}
