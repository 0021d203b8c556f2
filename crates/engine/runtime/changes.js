// Builds checks that look only at the parts in which a state differs from another. States share their unchanged objects,
// so `===` finds those parts.

import { isPlain, native, pointerTo } from "./json.js";

/** @typedef {import("./schema.js").Mismatch & {isInDefault?: boolean}} Mismatch */
/** @typedef {(value: any, other: any, found: Mismatch[]) => void} Check Adds the violations of `value` to `found`. */

/** @type {Record<string, any>} */
const NOTHING = Object.freeze(Object.create(null));
export const UNDECLARED = "the schema does not declare this field";
export const MISSING = "the field is missing, and a default fills only the initial state";

/** @type {Check} */
export const undeclared = (_value, _other, found) => void found.push({ pointer: "", detail: UNDECLARED });

/**
 * Adds a key to the pointers of the violations from the index `from` on.
 * @type {(found: Mismatch[], from: number, key: string | number) => void}
 */
function locate(found, from, key) {
  for (const mismatch of found.slice(from)) mismatch.pointer = pointerTo(key) + mismatch.pointer;
}

/**
 * Checks an object.
 * @param {Map<string, Check>} named
 * @param {(key: string) => Check} unnamed
 * @param {string[]} required
 * @returns {Check}
 */
export function changedFields(named, unnamed, required) {
  return (value, other, found) => {
    const known = typeof other === "object" && other !== null ? other : NOTHING;
    const keys = native.changedKeys?.(value, known) ?? Object.keys(value);
    for (let at = 0, { length } = keys; at < length; at++) {
      const key = /** @type {string} */ (keys[at]);
      if (value[key] === known[key]) continue;
      const count = found.length;
      (named.get(key) ?? unnamed(key))(value[key], known[key], found);
      if (found.length > count) locate(found, count, key);
    }
    for (let at = 0; at < required.length; at++) {
      const key = /** @type {string} */ (required[at]);
      if (value[key] === undefined) found.push({ pointer: pointerTo(key), detail: MISSING });
    }
  };
}

/**
 * Checks an array. An item that has only moved counts as unchanged.
 * @param {Check} check
 * @returns {Check}
 */
export function changedItems(check) {
  return (value, other, found) => {
    const known = Array.isArray(other) ? other : [];
    const shift = known.length - value.length;
    let { 0: start, 1: end } = native.changedRange?.(value, known) ?? [0, value.length];
    while (start < end && value[start] === known[start]) start++;
    while (end > start && value[end - 1] === known[end - 1 + shift]) end--;
    /** @type {Set<unknown> | undefined} */
    let moved;
    for (let at = start; at < end; at++) {
      if (value[at] === known[at]) continue;
      if (end - start > 1 && start < known.length && (moved ??= new Set(known)).has(value[at])) continue;
      const count = found.length;
      check(value[at], known[at], found);
      if (found.length > count) locate(found, count, at);
    }
  };
}

/**
 * Checks a union. It reports the violations of the alternative that has the fewest.
 * @param {(value: any) => Check[]} candidatesOf The alternatives that a value's type and tag allow.
 * @returns {Check}
 */
export function anyAlternative(candidatesOf) {
  return (value, other, found) => {
    const candidates = candidatesOf(value);
    const former = candidates.length === 1 && other !== undefined ? candidatesOf(other) : [];
    // Another alternative may demand something else of an unchanged field. Large parts stay exempt.
    const isSame = former.length === 1 && former[0] === candidates[0];
    const known = isSame || !isPlain(other) ? other : Object.fromEntries(Object.entries(other).filter(([, it]) => typeof it === "object" && it !== null));
    /** @type {Mismatch[] | undefined} */
    let fewest;
    for (const check of candidates) {
      /** @type {Mismatch[]} */
      const own = [];
      check(value, known, own);
      if (own.length === 0) return;
      if (fewest === undefined || own.length < fewest.length) fewest = own;
    }
    for (const mismatch of fewest ?? [{ pointer: "", detail: "it fits none of the alternatives" }]) found.push(mismatch);
  };
}

/**
 * Builds a check at its first use, which lets a schema refer to itself.
 * @param {() => Check} build
 * @returns {Check}
 */
export function deferred(build) {
  /** @type {Check | undefined} */
  let check;
  return (value, other, found) => (check ??= build())(value, other, found);
}
