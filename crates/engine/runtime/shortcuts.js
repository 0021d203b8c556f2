// Accepts valid values without zod, which takes longer than all the rest of a command.
//
// Invariant: a shortcut returns a value only if the schema would return the same, with the same order of keys, and that
// equals the input but for this order. Otherwise it returns `undefined`, and the caller asks the schema. It reads zod's own
// definitions, because a JSON Schema hides refinements.

import { fieldsOf } from "./bare-fields.js";
import { runStandard } from "./schema.js";

/** @typedef {(value: any) => any} Shortcut */

/** It also ends the search in a schema that refers to itself. */
const MAX_DEPTH = 6;
const LENGTHS = ["min_length", "max_length", "length_equals"];
const BOUNDS = ["greater_than", "less_than"];
/** zod runs these checks itself. Refinements are not among them, because a value may get both the shortcut and the schema. */
const OTHER_CHECKS = ["string_format", "number_format", "multiple_of", "overwrite"];

const { getPrototypeOf, keys, prototype: OBJECT } = Object;
const { isArray } = Array;
const { isFinite, isSafeInteger } = Number;

/** @type {WeakMap<object, Shortcut | undefined>} */
const shortcuts = new WeakMap();

/**
 * @param {any} schema
 * @returns {Shortcut | undefined} `undefined` unless the schema has only plain types and checks.
 */
export function shortcutOf(schema, depth = 0) {
  if (!schema?.["~standard"] || depth > MAX_DEPTH) return undefined;
  if (!shortcuts.has(schema)) shortcuts.set(schema, build(schema, depth + 1));
  return shortcuts.get(schema);
}

/** @type {(schema: any, depth: number) => Shortcut | undefined} */
function build(schema, depth) {
  const bare = fieldsOf(schema);
  if (bare) return ofObject(bare, depth);
  if (schema._zod?.version.major !== 4) return undefined;
  const { def, values } = schema._zod;
  /** @type {Record<string, any>[]} */
  const checks = [...(def.check ? [def] : []), ...(def.checks ?? []).map((/** @type {any} */ it) => it._zod.def)];
  if (def.type === "string") return ofString(schema, checks);
  if (def.type === "number") return ofNumber(schema, checks);
  if (def.type === "array") return ofArray(shortcutOf(def.element, depth), checks);
  if (checks.length > 0) return undefined;
  switch (def.type) {
    case "boolean":
      return (value) => (typeof value === "boolean" ? value : undefined);
    case "enum":
    case "literal":
      return (value) => (values.has(value) ? value : undefined);
    case "object":
      return ofObject(Object.entries(def.shape), depth);
    case "optional":
    case "default":
      return shortcutOf(def.innerType, depth);
    case "nullable": {
      const inner = shortcutOf(def.innerType, depth);
      return inner && ((value) => (value === null ? null : inner(value)));
    }
    default:
      return undefined;
  }
}

/**
 * Asks zod about one string or number.
 * @type {(schema: any, checks: Record<string, any>[], known: string[]) => Shortcut | undefined}
 */
function byZod(schema, checks, known) {
  if (!checks.every((it) => (known.includes(it.check) || OTHER_CHECKS.includes(it.check)) && it.fn === undefined)) return undefined;
  const { type } = schema._zod.def;
  return (value) => {
    const result = typeof value === type ? runStandard(schema, value) : undefined;
    return result?.issues === undefined && Object.is(result?.value, value) ? value : undefined;
  };
}

/** @type {(checks: Record<string, any>[]) => [least: number, most: number]} */
function lengthsOf(checks) {
  return [Math.max(0, ...checks.map((it) => it.minimum ?? it.length ?? 0)), Math.min(...checks.map((it) => it.maximum ?? it.length ?? Infinity))];
}

/** @type {(schema: any, checks: Record<string, any>[]) => Shortcut | undefined} */
function ofString(schema, checks) {
  const ask = byZod(schema, checks, LENGTHS);
  if (ask === undefined || !checks.every((it) => LENGTHS.includes(it.check))) return ask;
  // Some versions of zod count code points, and others UTF-16 units.
  const [least, most] = lengthsOf(checks);
  return (value) => (typeof value === "string" && value.length >= 2 * least - 1 && value.length <= most ? value : ask(value));
}

/** @type {(schema: any, checks: Record<string, any>[]) => Shortcut | undefined} */
function ofNumber(schema, checks) {
  const ask = byZod(schema, checks, BOUNDS);
  const others = checks.filter((it) => !BOUNDS.includes(it.check));
  if (ask === undefined || !others.every((it) => it.format === "safeint")) return ask;
  const hasType = others.length > 0 ? isSafeInteger : isFinite;
  const above = Math.max(...checks.filter((it) => it.check === "greater_than").map((it) => it.value));
  const below = Math.min(...checks.filter((it) => it.check === "less_than").map((it) => it.value));
  return (value) => (hasType(value) && value > above && value < below ? value : ask(value));
}

/** @type {(ofItem: Shortcut | undefined, checks: Record<string, any>[]) => Shortcut | undefined} */
function ofArray(ofItem, checks) {
  if (ofItem === undefined || !checks.every((it) => LENGTHS.includes(it.check))) return undefined;
  const [least, most] = lengthsOf(checks);
  return (value) => {
    if (!isArray(value) || !(value.length >= least && value.length <= most)) return undefined;
    const copy = [];
    for (let at = 0; at < value.length; at++) if ((copy[at] = ofItem(value[at])) === undefined) return undefined;
    return copy;
  };
}

/** @type {(fields: [string, any][], depth: number) => Shortcut | undefined} */
function ofObject(fields, depth) {
  const names = fields.map(([name]) => name);
  const ofFields = /** @type {Shortcut[]} */ (fields.map(([, schema]) => shortcutOf(schema, depth)));
  if (!ofFields.every(Boolean) || names.some((name) => name in OBJECT)) return undefined;
  const mayLack = fields.map(([, { _zod }]) => _zod?.def.type === "optional" && _zod.def.innerType._zod.optin === undefined);
  return (value) => {
    if (typeof value !== "object" || value === null || getPrototypeOf(value) !== OBJECT) return undefined;
    /** @type {Record<string, unknown>} */
    const copy = {};
    let count = 0;
    for (let at = 0; at < names.length; at++) {
      const name = /** @type {string} */ (names[at]);
      const item = value[name];
      if (item === undefined && mayLack[at]) continue;
      if ((copy[name] = /** @type {Shortcut} */ (ofFields[at])(item)) === undefined) return undefined;
      count++;
    }
    return keys(value).length === count ? copy : undefined;
  };
}
