// The fields of JSON values. They stay text, because a number would lose digits.

/** @import {Bytes} from "./types.js" */

/** Longer values are not taken apart. */
const SIZE_MAX = 200_000;
const TOKEN = /"(?:[^"\\]|\\.)*"|[{}[\],:]/g;

/**
 * The text of each member, in order; null unless the value is a JSON object.
 * @param {Bytes | undefined} value @returns {Map<string, string> | null}
 */
export function members(value) {
  if (typeof value !== "string" || value.length > SIZE_MAX || !value.trimStart().startsWith("{")) return null;
  try {
    JSON.parse(value);
  } catch {
    return null;
  }
  const found = new Map();
  let depth = 0;
  let name = "";
  let start = 0; // of the member's value; 0 while its name is read
  for (const { 0: token, index } of value.matchAll(TOKEN)) {
    if (depth === 1 && token === ":") start = index + 1;
    else if (depth === 1 && !start && token.startsWith('"')) name = JSON.parse(token);
    else if (depth === 1 && start && (token === "," || token === "}")) {
      found.set(name, value.slice(start, index).trim());
      start = 0;
    }
    if (token === "{" || token === "[") depth++;
    if (token === "}" || token === "]") depth--;
  }
  return found;
}

/** The names that lead to a field of an index. For the elements of an array, they lead to the array. @param {string} field */
export function pathOfField(field) {
  if (field.startsWith("/")) return field.slice(1).split("/").map((name) => name.replaceAll("~1", "/").replaceAll("~0", "~"));
  return (field.startsWith("$.") ? field.slice(2).split("[*]")[0] : field).split(".");
}

/** The text at a path within the members of a value. @param {Map<string, string> | null} object @param {string[]} path @returns {string | undefined} */
export function textAt(object, [name, ...rest]) {
  const text = object?.get(name);
  return rest.length ? textAt(members(text), rest) : text;
}

/** The path of each field that is no object, and of each object that is deeper than `depth`. @param {Map<string, string> | null} object @returns {string[][]} */
export function leaves(object, depth = 2) {
  return [...(object ?? [])].flatMap(([name, text]) => {
    const inner = depth > 1 ? leaves(members(text), depth - 1) : [];
    return inner.length ? inner.map((path) => [name, ...path]) : [[name]];
  });
}
