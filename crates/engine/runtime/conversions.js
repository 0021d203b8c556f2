// Detects an event's schema that converts its data at every pass, such as from euros to cents. If a command shares
// that schema, its body is converted twice before it is stored.

import { isPlain } from "./json.js";
import { validate } from "./schema.js";

/**
 * Describes the conversion, if the schema has changed the data and would change it again.
 * @param {unknown} schema
 * @param {string} subject
 * @param {unknown} given What `decide` has returned, or `undefined` if the schema may have overwritten it.
 * @param {unknown} data What the schema has made of that.
 * @returns {string | undefined}
 */
export function repeatedConversion(schema, subject, given, data) {
  if (difference(given, data) === undefined) return undefined;
  const second = secondPass(schema, data);
  const pointer = second && difference(data, second.value);
  if (pointer === undefined) return undefined;
  return (
    `the schema of ${subject} changes ${pointer || "its data"} at every pass, so a value that the command's schema has converted ` +
    "is converted twice; convert it only in the command's schema or in `decide`"
  );
}

/**
 * Returns `undefined` if the schema does not take its own output, as when it turns a string into a number.
 * @param {unknown} schema
 * @param {unknown} data
 */
function secondPass(schema, data) {
  try {
    // The data is frozen, and a transform may change its argument.
    const result = validate(schema, JSON.parse(JSON.stringify(data)));
    return result.invalid ? undefined : result;
  } catch {
    return undefined;
  }
}

/**
 * The JSON pointer of the first difference. A missing field equals an `undefined` one.
 * @param {any} a
 * @param {any} b
 * @returns {string | undefined}
 */
function difference(a, b) {
  if (a === b) return undefined;
  if (!(isPlain(a) && isPlain(b)) && !(Array.isArray(a) && Array.isArray(b))) return "";
  for (const key of Object.keys({ ...a, ...b })) {
    const found = difference(Reflect.get(a, key), Reflect.get(b, key));
    if (found !== undefined) return `/${key}${found}`;
  }
  return undefined;
}
