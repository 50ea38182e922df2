// Tells whether Node.js sends the requests for an address through a proxy. The client cannot choose that by itself.

interface Process {
  env: Record<string, string | undefined>;
  execArgv?: string[];
}

export function isProxied(address: string): boolean {
  const { env = {}, execArgv = [] } = (globalThis as { process?: Process }).process ?? {};
  if (env.NODE_USE_ENV_PROXY !== "1" && !`${execArgv} ${env.NODE_OPTIONS}`.includes("--use-env-proxy")) return false;
  const setting = (name: string): string => env[name] ?? env[name.toUpperCase()] ?? "";
  const { protocol, hostname, host } = new URL(address);
  const exempts = (entry: string): boolean => entry === "*" || [hostname, host].some((name) => `.${name}`.endsWith(entry.replace(/^[*.]*/, ".")));
  const proxy = (protocol === "https:" && setting("https_proxy")) || setting("http_proxy");
  return proxy !== "" && !setting("no_proxy").toLowerCase().split(/[,\s]+/).filter(Boolean).some(exempts);
}
