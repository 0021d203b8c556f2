// Reads the body of a command, a transaction or a call, and finds the fields that its schema would drop.

import { UNDECLARED } from "./changes.js";
import { clockReadings } from "./clock.js";
import { lostFields, undeclaredField } from "./declared.js";
import { isPlain } from "./json.js";
import { embeddedMismatch } from "./older.js";
import { describedIfPossible, isStandard, validate } from "./schema.js";
import { isEqual } from "./unchanged.js";

/** @typedef {ReturnType<typeof validate>} Validated */

/**
 * @param {unknown} schema
 * @param {unknown} body
 * @param {boolean} trims Whether undeclared fields are dropped, and not refused. That is for a body which is already
 *   stored, or which was checked when code made it.
 * @returns {Validated}
 */
export function readBody(schema, body, trims) {
  const checked = validate(schema, body);
  return checked.invalid ? checked : finishBody(schema, body, checked.value, trims);
}

/**
 * The part of `readBody` that follows the validation.
 * @param {unknown} schema
 * @param {unknown} body
 * @param {unknown} value What the schema has made of the body.
 * @param {boolean} trims
 * @returns {Validated}
 */
export function finishBody(schema, body, value, trims) {
  if (value === body) {
    const invalid = embeddedMismatch(schema, body);
    return invalid ? { invalid } : { value };
  }
  if (isEqual(value, body, false)) return { value };
  const pointer = trims ? undefined : droppedField(schema, body, value);
  // A default or a transform may give every command the same object.
  return pointer === undefined ? { value: ownCopy(value) } : { invalid: { pointer, detail: UNDECLARED } };
}

/**
 * Checks a body that will be used later. Like `certainMismatch`, it leaves a verdict that depends on the clock until then.
 * @type {(schema: unknown, body: unknown, trims: boolean) => import("./schema.js").Mismatch | undefined}
 */
export function earlyMismatch(schema, body, trims) {
  const readings = clockReadings();
  const checked = validate(schema, body);
  if (!checked.invalid) return finishBody(schema, body, checked.value, trims).invalid;
  if (clockReadings() === readings) return checked.invalid;
  const pointer = trims ? undefined : droppedField(schema, body, undefined);
  return pointer === undefined ? undefined : { pointer, detail: UNDECLARED };
}

/**
 * The JSON pointer of the first field that a schema neither declares nor keeps.
 * @param {any} schema
 * @param {unknown} given
 * @param {unknown} kept What the schema has made of `given`, if it has accepted that.
 * @returns {string | undefined}
 */
export function droppedField(schema, given, kept) {
  if (lostFields(given, kept).length === 0) return undefined;
  const root = isStandard(schema) ? (describedIfPossible(schema, "input") ?? describedIfPossible(schema, "output")) : schema;
  return undeclaredField(root, given, kept);
}

/**
 * Copies plain objects and arrays, at every depth.
 * @param {any} value
 * @returns {any}
 */
export function ownCopy(value) {
  if (Array.isArray(value)) return value.map((item) => (typeof item === "object" ? ownCopy(item) : item));
  if (!isPlain(value)) return value;
  const copy = Object.getPrototypeOf(value) === null ? Object.assign(Object.create(null), value) : { ...value };
  for (const key in copy) if (typeof copy[key] === "object") copy[key] = ownCopy(copy[key]);
  return copy;
}
