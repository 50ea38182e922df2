// Keys and values, which need not be text.

/** @import {Bytes} from "./types.js" */

/** Most characters of a value that are shown. */
const SHOWN_MAX = 20_000;

/** @param {string} base64 */
const hex = (base64) => Array.from(atob(base64), (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0"));

/** For a URL. @param {Bytes} bytes */
export const encode = (bytes) => (typeof bytes === "string" ? encodeURIComponent(bytes) : `%${hex(bytes.base64).join("%")}`);

/**
 * Spells out control characters, those that would reverse the text around them, and a backslash that would be read as such a spelling.
 * @param {string} text
 */
export const visible = (text) => text.replace(/(?![\n\t])[\p{Cc}\p{Bidi_Control}]|\\(?=u\{[\da-f]{1,4}\})/gu, (it) => `\\u{${it.charCodeAt(0).toString(16)}}`);

/** The reverse of `visible`. @param {string} text */
export const fromVisible = (text) => text.replace(/\\u\{([\da-f]{1,4})\}/g, (_, code) => String.fromCharCode(parseInt(code, 16)));

/** As text, or in hexadecimal. @param {Bytes} bytes */
export function show(bytes, most = 200) {
  if (typeof bytes === "string") return visible(bytes.slice(0, most)) + (bytes.length > most ? "…" : "");
  const start = bytes.base64.slice(0, 4 * Math.ceil(most / 9));
  return `0x ${hex(start).join(" ")}${start.length < bytes.base64.length ? "…" : ""}`;
}

/** A value, indented if it is JSON. Its tokens stay as they are, so no digit is lost. @param {Bytes} bytes */
export function pretty(bytes) {
  if (typeof bytes !== "string" || bytes.length > SHOWN_MAX) return show(bytes, SHOWN_MAX);
  try {
    JSON.parse(bytes);
  } catch {
    return visible(bytes);
  }
  let depth = 0;
  const line = () => `\n${"  ".repeat(Math.min(depth, 20))}`;
  const indented = bytes.replace(/"(?:[^"\\]|\\.)*"|\{\}|\[\]|[{}[\],:]|\s+/g, (token) => {
    if (token === "{" || token === "[") return (depth++, token + line());
    if (token === "}" || token === "]") return (depth--, line() + token);
    return token === "," ? `,${line()}` : token === ":" ? ": " : token.trim();
  });
  return visible(indented);
}
