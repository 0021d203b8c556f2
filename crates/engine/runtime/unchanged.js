// Spares an event the pass through its schema, if its data is a body that the same schema has just left unchanged.

import { isSameSchema } from "./bare-fields.js";
import { sealObject } from "./json.js";
import { isStandard } from "./schema.js";

/** @typedef {{types: Set<string>, data: Record<string, any>}} ValidData What the schemas of these event types accept as it is. */

/**
 * For each command, the event types that have its schema.
 * @type {WeakMap<object, WeakMap<object, Set<string>>>}
 */
const sharing = new WeakMap();

/**
 * @param {Record<string, any>} aggregate
 * @param {Record<string, any>} command
 */
function eventsSharing(aggregate, command) {
  let byCommand = sharing.get(aggregate);
  if (byCommand === undefined) sharing.set(aggregate, (byCommand = new WeakMap()));
  let types = byCommand.get(command);
  if (types === undefined) {
    const shares = (/** @type {string} */ type) => isStandard(command.schema) && isSameSchema(command.schema, aggregate.events[type].schema);
    byCommand.set(command, (types = new Set(Object.keys(aggregate.events ?? {}).filter(shares))));
  }
  return types;
}

/**
 * Takes a frozen copy of a body, before its schema or `decide` can change it in place.
 * @param {Record<string, any>} aggregate
 * @param {Record<string, any>} command
 * @param {unknown} body
 * @returns {ValidData | undefined} It is valid only once `validData` has confirmed it.
 */
export function originalBody(aggregate, command, body) {
  const types = eventsSharing(aggregate, command);
  if (types.size === 0) return undefined;
  try {
    return { types, data: sealObject(body, "the body", true) };
  } catch {
    // Too deep for an event. That is an error only if `decide` puts it into one.
    return undefined;
  }
}

/**
 * @param {ValidData} original
 * @param {unknown} checked What the command's schema has made of the body. Its keys may be in another order.
 * @returns {ValidData | undefined}
 */
export function validData(original, checked) {
  if (isEqual(checked, original.data, true)) return original;
  return isEqual(checked, original.data, false) ? { types: original.types, data: sealObject(checked, "the body", true) } : undefined;
}

/**
 * Whether the command's schema has changed the body itself, and not a copy.
 * @param {ValidData} original
 * @param {unknown} body
 */
export function isChangedInPlace(original, body) {
  return !isEqual(body, original.data, true);
}

/**
 * @param {ValidData} valid
 * @param {string} type
 * @param {unknown} data
 */
export function isValidData(valid, type, data) {
  return valid.types.has(type) && isEqual(data, valid.data, true);
}

/**
 * @param {any} value
 * @param {any} json
 * @param {boolean} isOrdered Whether the order of keys matters.
 * @returns {boolean}
 */
export function isEqual(value, json, isOrdered) {
  if (typeof json !== "object" || json === null) return value === json;
  if (typeof value !== "object" || value === null || Object.getPrototypeOf(value) !== Object.getPrototypeOf(json)) return false;
  if (Array.isArray(json)) {
    if (value.length !== json.length) return false;
    for (let at = 0; at < json.length; at++) if (value[at] !== json[at] && !isEqual(value[at], json[at], isOrdered)) return false;
    return true;
  }
  const keys = Object.keys(json);
  const own = Object.keys(value);
  if (own.length !== keys.length) return false;
  for (let at = 0; at < keys.length; at++) {
    const key = /** @type {string} */ (keys[at]);
    if (isOrdered && own[at] !== key) return false;
    if (value[key] !== json[key] && !isEqual(value[key], json[key], isOrdered)) return false;
  }
  return true;
}
