// Paths and query strings.

import { checkDate, checkNumber } from "./json.js";

type Scalar = string | number | bigint | boolean | Date;

/** Query parameters as in the HTTP API, such as `"balance_cents[gte]"`. */
export type Query = Record<string, Scalar | readonly Scalar[] | undefined>;

export function segment(name: string | number | bigint): string {
  if (typeof name === "number") checkNumber("key", name);
  // URL parsing resolves "." and "..", so the request would reach another route.
  if (!["string", "number", "bigint"].includes(typeof name) || ["", ".", ".."].includes(String(name))) {
    throw new TypeError(`"${name}" cannot be used in a URL path as a name, an id or a key`);
  }
  return encodeURIComponent(String(name));
}

export function withQuery(path: string, query: Query): string {
  const pairs = new URLSearchParams();
  for (const [name, value] of Object.entries(query)) {
    if (value === undefined) continue;
    const texts = (Array.isArray(value) ? value : [value]).map((item: Scalar) => textOf(name, item));
    if (name.endsWith("[any]") && texts.length === 0) throw new TypeError(`${name} needs at least one value`);
    if (/\[(has|lacks|any|match|having)\]$/.test(name) || !Array.isArray(value)) {
      for (const text of texts) pairs.append(name, text);
    } else if (texts.some((text) => text.includes(","))) {
      throw new TypeError(`a value of ${name} has a comma, which would split it in two`);
    } else {
      pairs.append(name, texts.join(","));
    }
  }
  const text = String(pairs);
  return text ? `${path}?${text}` : path;
}

/** Whether this code runs in a browser page or worker whose origin differs from the URL's, so that CORS applies. */
export function isCrossOrigin(url: string): boolean {
  return typeof location !== "undefined" && new URL(url).origin !== location.origin;
}

export function timestamp(time: Date | string | undefined): string | undefined {
  return time instanceof Date ? time.toISOString() : time;
}

function textOf(name: string, value: Scalar): string {
  if (value instanceof Date) checkDate(name, value);
  if (value instanceof Date) return value.toISOString();
  if (typeof value === "number") checkNumber(name, value);
  if (["string", "number", "bigint", "boolean"].includes(typeof value)) return String(value);
  throw new TypeError(`${name} takes strings, numbers, booleans and Dates, or an array of them; for null, use "COLUMN[is]": "null"`);
}
