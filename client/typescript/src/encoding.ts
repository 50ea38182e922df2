// How keys, values and options are written in requests and answers.

import { stringify } from "./numbers.js";

/** A key: text, which is stored as UTF-8, or bytes. */
export type Key = string | Uint8Array;
/** A value to write. Bytes and text are stored as they are, and everything else as JSON. */
export type Value = Key | object | number | boolean | null;
/** The headers of an event, as an object or as pairs of name and value. */
export type EventHeaders = Record<string, Key | null> | Iterable<readonly [string, Key | null]>;
/** A consistency level: how many replicas must answer. "any" is for writes only. */
export type Level = "any" | "one" | "two" | "quorum" | "all" | number;
/** A time to live in milliseconds, or "forever" for a value that does not expire. */
export type Ttl = number | "forever";
/** When a value is due: after a delay in milliseconds, or at a time. */
export type Due = number | Date;
/** A stamp, a time, or an age such as "5m". */
export type When = string | Date;
export type JsonBytes = string | { base64: string };
export type Bytes = Uint8Array<ArrayBuffer>;
export type Query = Record<string, Key | number | boolean | Date | string[] | undefined>;

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const LONE_SURROGATE = /\p{Surrogate}/u;
/** In the text of a key that is not UTF-8, each byte from 0x80 on stands at this offset. */
const ESCAPED = 0xdc00;
/** Bytes are converted in pieces of this size, because a function accepts only a limited number of arguments. */
const PIECE = 8192;
const HEX = Array.from({ length: 256 }, (_, byte) => byte.toString(16).padStart(2, "0"));

export const text = (bytes: Uint8Array): string => decoder.decode(bytes);
export const hex = (bytes: Uint8Array, before = ""): string => bytes.reduce((all, byte) => all + before + HEX[byte], "");
export const checkedKey = (key: Key): Key => (typeof key === "string" ? key : keyBytes(key));

export function keyBytes(key: Key): Bytes {
  // Copy the bytes, so that every attempt sends the same data even if the caller changes the buffer.
  if (ArrayBuffer.isView(key)) return new Uint8Array(key.buffer, key.byteOffset, key.byteLength).slice();
  if (typeof key !== "string") throw new TypeError(`expected a string or bytes, not ${typeof key}`);
  if (!LONE_SURROGATE.test(key)) return encoder.encode(key);
  const bytesOf = (letter: string): number[] => {
    if (!LONE_SURROGATE.test(letter)) return [...encoder.encode(letter)];
    if (letter < "\udc80" || letter > "\udcff") throw new TypeError("the text has half of a surrogate pair");
    return [letter.charCodeAt(0) - ESCAPED];
  };
  return Uint8Array.from([...key].flatMap(bytesOf));
}

export function keyText(key: JsonBytes): string {
  if (typeof key === "string") return key;
  const bytes = fromJson(key);
  try {
    return text(bytes);
  } catch {
    return String.fromCharCode(...Array.from(bytes, (byte) => (byte < 0x80 ? byte : ESCAPED + byte)));
  }
}

export function valueBytes(value: Value | bigint): Bytes {
  if (value instanceof ArrayBuffer) return new Uint8Array(value).slice();
  return keyBytes(typeof value === "string" || ArrayBuffer.isView(value) ? (value as Key) : stringify(value));
}

export function toJson(data: Key): { base64: string } {
  const bytes = keyBytes(data);
  let binary = "";
  for (let at = 0; at < bytes.length; at += PIECE) binary += String.fromCharCode(...bytes.subarray(at, at + PIECE));
  return { base64: btoa(binary) };
}

export function fromJson(data: JsonBytes): Bytes {
  if (typeof data === "string") return encoder.encode(data);
  const binary = atob(data.base64);
  return new Uint8Array(binary.length).map((_, at) => binary.charCodeAt(at));
}

export function headersJson(headers: EventHeaders = []): [string, JsonBytes | null][] {
  const pairs = Symbol.iterator in headers ? [...headers] : Object.entries(headers);
  return pairs.map(([name, value]) => [name, value === null ? null : toJson(value)]);
}

/** Encodes a value as JSON with only ASCII characters, so that it fits into a header. */
export const ascii = (value: unknown): string => JSON.stringify(value).replace(/[^ -~]/g, (it) => `\\u${it.charCodeAt(0).toString(16).padStart(4, "0")}`);
export const ttlText = (ttl?: Ttl): string | undefined => (typeof ttl === "number" ? `${Math.ceil(ttl)}ms` : ttl);
export const tag = (stamp?: string): string | undefined => (stamp === undefined ? undefined : `"${stamp}"`);

export function dueText(due?: Due): string | undefined {
  if (due === undefined) return undefined;
  if (due instanceof Date) return due.toISOString();
  if (!Number.isFinite(due)) throw new TypeError("expected milliseconds or a Date as the due time");
  // As a delay, this would be over 30 years.
  if (due >= 1e12) throw new TypeError(`a number is a delay in milliseconds, but the due time ${due} looks like a time: pass a Date`);
  // A delay that was computed from a time in the past means now.
  return `${Math.max(0, Math.ceil(due))}ms`;
}

const renamed = (fields: object, part: RegExp, to: (part: string) => string): object =>
  Object.fromEntries(Object.entries(fields).map(([name, value]) => [name.replace(part, to), value]));
/** Renames settings as nodes spell them, and back. */
export const snakeCased = (settings: object): object => renamed(settings, /[A-Z]/g, (it) => `_${it.toLowerCase()}`);
export const camelCased = <T>(settings: object): T => renamed(settings, /_./g, (it) => it[1].toUpperCase()) as T;

export function segment(name: string): string {
  // In a URL, these names would refer to a parent resource.
  if (!name || name === "." || name === "..") throw new TypeError(`"${name}" cannot be the name of a keyspace, an index, a group or a queue`);
  return encodeURIComponent(name);
}

/** Encodes a query. Omits parameters that are undefined, and repeats a parameter for each item of an array. */
export function queryString(query: Query = {}): string {
  const pairs: string[] = [];
  for (const name in query) {
    const values = query[name];
    if (values === undefined) continue;
    // These may come from a request's JSON. An empty array would drop its parameter, and so lift a restriction.
    if (Array.isArray(values) ? values.length === 0 : values?.constructor === Object) throw new TypeError(`expected a single value for "${name}"`);
    for (const value of Array.isArray(values) ? values : [values]) {
      const it = value instanceof Date ? value.toISOString() : ArrayBuffer.isView(value) ? value : String(value);
      pairs.push(`${name}=${typeof it === "string" && !LONE_SURROGATE.test(it) ? encodeURIComponent(it) : hex(keyBytes(it), "%")}`);
    }
  }
  return pairs.join("&");
}

/** Throws on an unknown option. In plain JavaScript, a misspelt condition would otherwise be silently ignored. */
export function checkOptions(rest: object, ...known: string[]): void {
  for (const name in rest) if (!known.includes(name)) throw new TypeError(`there is no option "${name}" here`);
}
