// Carries out the calls that remote.py sends, with the client for TypeScript. It runs in Node.js and in a browser.

const TIMES = ["ttl", "timeout", "wait", "session", "rebalance", "event_timeout", "job_timeout", "delay", "lease", "due"];
const camel = (name) => name.replace(/_(.)/g, (_, letter) => letter.toUpperCase());

export function serve(starling, send) {
  const handles = [{ client: (addresses, options) => new starling.Client(addresses, options), abortController: () => new AbortController() }];
  /** For each call of a handler that is running in Python, the function that takes its outcome. */
  const running = [];

  const options = (fields) =>
    Object.fromEntries(Object.entries(fields).map(([name, it]) => [camel(name), TIMES.includes(name) && typeof it === "number" ? it * 1000 : decode(it)]));

  function decode(it) {
    if (Array.isArray(it)) return it.map(decode);
    if (typeof it !== "object" || it === null) return it;
    if (!it.$) return Object.fromEntries(Object.entries(it).map(([name, value]) => [name, decode(value)]));
    if (it.$ === "integer") return BigInt(it.digits);
    if (it.$ === "decimal") return new starling.Decimal(it.digits);
    if (it.$ === "time") return new Date(it.text);
    if (it.$ === "bytes") return Uint8Array.from(atob(it.data), (letter) => letter.charCodeAt(0));
    if (it.$ === "handle") return handles[it.id];
    if (it.$ === "callback") return (...args) => send({ callback: it.id, args: encode(args) });
    if (it.$ === "handler") {
      return async (...args) => {
        const failure = await new Promise((resolve) => send({ callback: it.id, args: encode(args), call: running.push(resolve) - 1 }));
        if (failure) throw new RangeError(failure);
      };
    }
    const { value, ...rest } = options(it.fields);
    if (it.$ === "Event") return new starling.Event(value, rest);
    if (it.$ === "Tombstone") return new starling.Tombstone(rest);
    return it.$ === "Part" ? rest : { action: it.$.toLowerCase(), value, ...rest };
  }

  function encode(it) {
    if (typeof it === "bigint") return { $: "integer", digits: String(it) };
    if (it instanceof starling.Decimal) return { $: "decimal", digits: it.text };
    if (typeof it !== "object" || it === null || it instanceof Date) return it ?? null;
    if (Array.isArray(it)) return it.map(encode);
    if (it instanceof Uint8Array) return { $: "bytes", data: btoa(Array.from(it, (byte) => String.fromCharCode(byte)).join("")) };
    if (it instanceof Error) return { $: "error", name: it.name, message: it.message, fields: encode({ ...it }) };
    if (it.constructor !== Object) return { $: "handle", id: handles.push(it) - 1, fields: encode({ ...it }) };
    return Object.fromEntries(Object.entries(it).map(([name, value]) => [name, encode(value)]));
  }

  return async ({ id, handle, name, args, kwargs, call, failure }) => {
    if (call !== undefined) return running[call](failure);
    try {
      const target = handles[handle];
      const member = target[name === "iterate" ? Symbol.asyncIterator : camel(name)];
      if (!args) return send({ id, result: typeof member === "function" ? { $: "method" } : encode(member) });
      send({ id, result: encode(await member.call(target, ...decode(args), ...(Object.keys(kwargs).length ? [options(kwargs)] : []))) });
    } catch (error) {
      send({ id, error: encode(error) });
    }
  };
}
