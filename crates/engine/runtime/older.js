// Under `api` 1 and 2, `{name: z.string()}` is a plain JSON Schema with an unknown keyword, which checks nothing. This
// checks new values against such embedded Standard Schemas, and leaves the values as they are.

import { isPlain, pointerTo } from "./json.js";
import { isStandard, validate } from "./schema.js";

/** @typedef {import("./schema.js").Mismatch} Mismatch */

/** @type {WeakMap<object, boolean>} */
const embedding = new WeakMap();

/**
 * @param {any} schema
 * @returns {schema is Record<string, any>}
 */
function embedsStandard(schema) {
  let embeds = embedding.get(schema);
  if (embeds !== undefined || !isPlain(schema) || isStandard(schema)) return embeds ?? false;
  embedding.set(schema, (embeds = Object.values(schema).some((it) => isStandard(it) || embedsStandard(it))));
  return embeds;
}

/**
 * @param {unknown} schema
 * @param {any} value
 * @returns {Mismatch | undefined}
 */
export function embeddedMismatch(schema, value) {
  if (!embedsStandard(schema) || typeof value !== "object" || value === null) return undefined;
  for (const [key, part] of partsOf(schema, value)) {
    const found = isStandard(part) ? validate(part, value[key]).invalid : embeddedMismatch(part, value[key]);
    if (found) return { ...found, pointer: pointerTo(key) + found.pointer };
  }
  return undefined;
}

/**
 * The schema that the author meant for each field or item.
 * @param {Record<string, any>} schema
 * @param {object} value
 * @returns {[string | number, unknown][]}
 */
function partsOf(schema, value) {
  if (Array.isArray(value)) return value.map((_, index) => [index, schema.items]);
  if (schema.type !== "object" && (schema.properties === undefined || isStandard(schema.properties))) return Object.entries(schema);
  return Object.keys(value).map((key) => [key, schema.properties?.[key] ?? schema.additionalProperties]);
}
