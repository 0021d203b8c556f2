// JSON that keeps integers beyond 2^53 exact, as bigint.

/** @import { Json, JsonObject } from "./types.js" */

/** @returns {string} 128 random bits. `crypto.randomUUID` is missing on plain HTTP. */
export function randomHex() {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

// Large integers pass through the built-in parser as strings with this random prefix.
const MARK = randomHex();
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;
const MARKED = new RegExp(`"${MARK}(-?\\d+)"`, "g");

/** @param {string} text @returns {Json} */
export function parse(text) {
  if (!/\d{16}/.test(text)) return JSON.parse(text);
  const marked = text.replace(STRING_OR_NUMBER, (token) =>
    /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token)) ? `"${MARK}${token}"` : token);
  return JSON.parse(marked, (_, value) =>
    typeof value === "string" && value.startsWith(MARK) ? BigInt(value.slice(MARK.length)) : value);
}

/** @param {unknown} value @param {number} [indent] */
export function stringify(value, indent) {
  const text = JSON.stringify(value, (_, part) => (typeof part === "bigint" ? MARK + part : part), indent);
  return text.replace(MARKED, "$1");
}

/** @param {Json | undefined} value @returns {value is JsonObject} */
export function isObject(value) {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/**
 * The scalars and empty containers of a value, by paths such as `lines[0].product`.
 * @param {Json | undefined} value @param {string} [path] @param {Map<string, Json>} [found]
 */
export function leaves(value, path = "", found = new Map()) {
  if (Array.isArray(value) && value.length) {
    value.forEach((item, index) => leaves(item, `${path}[${index}]`, found));
  } else if (isObject(value) && Object.keys(value).length) {
    for (const [name, item] of Object.entries(value)) leaves(item, path ? `${path}.${name}` : name, found);
  } else if (value !== undefined) {
    found.set(path, value);
  }
  return found;
}

/** @typedef {{path: string, before: Json | undefined, after: Json | undefined, differs: boolean}} Pair */

/** Compares two values leaf by leaf. @param {Json | undefined} first @param {Json | undefined} second @returns {Pair[]} */
export function pair(first, second) {
  const [old, fresh] = [leaves(first), leaves(second)];
  return [...new Set([...fresh.keys(), ...old.keys()])].map((path) => {
    const [before, after] = [old.get(path), fresh.get(path)];
    return { path, before, after, differs: stringify([before === undefined, before]) !== stringify([after === undefined, after]) };
  });
}
