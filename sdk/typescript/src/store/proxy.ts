// The proxy that Node.js takes from the environment for the global fetch, whose errors omit it.

/** Returns the text to append to the error of a call that reached no node, or "" without a proxy. */
export function proxyNote(origins: readonly string[]): string {
  if (!usesProxyVariables()) return "";
  const proxies = new Set(origins.flatMap((origin) => proxyFor(origin) ?? []));
  if (proxies.size === 0) return "";
  const exception = (process.env.no_proxy ?? process.env.NO_PROXY) ? ", unless NO_PROXY exempts the node" : "";
  return `; the client connects through the proxy ${[...proxies].join(" or ")}${exception}`;
}

/** Node.js reads the variables only on request, since versions 22.21 and 24. */
function usesProxyVariables(): boolean {
  const [major = 0, minor = 0] = process.versions.node.split(".").map(Number);
  const supported = major >= 24 || (major === 22 && minor >= 21);
  const flags = [...process.execArgv, ...(process.env.NODE_OPTIONS ?? "").split(" ")];
  return supported && (process.env.NODE_USE_ENV_PROXY === "1" || flags.includes("--use-env-proxy"));
}

/** Returns the proxy's host without its credentials, and the variable that selects it. */
function proxyFor(origin: string): string | undefined {
  const forTls = origin.startsWith("https:") ? ["https_proxy", "HTTPS_PROXY"] : [];
  const variable = [...forTls, "http_proxy", "HTTP_PROXY"].find((name) => process.env[name]);
  if (variable === undefined) return undefined;
  const url = process.env[variable] ?? "";
  return URL.canParse(url) ? `${new URL(url).host} (${variable})` : undefined;
}
