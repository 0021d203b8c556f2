// Checks the changed parts of a state against a Standard Schema. A Standard Schema can only validate a whole value, so this
// takes those of zod apart.

import { fieldsOf, ofMissing } from "./bare-fields.js";
import { MISSING, UNDECLARED, anyAlternative, changedFields, changedItems, deferred, undeclared } from "./changes.js";
import { equals, lostFields } from "./declared.js";
import { JsonChecks } from "./json-checks.js";
import { ContractError } from "./json.js";
import { describedIfPossible, mismatchOf, runStandard } from "./schema.js";
import { shortcutOf } from "./shortcuts.js";

/** @typedef {import("./changes.js").Check} Check */

/** A schema that cannot be taken apart validates a value of up to this many parts. Its JSON Schema checks a larger one. */
const MAX_WHOLE_PARTS = 200;
const PRIMITIVE_TYPES = ["string", "number", "boolean", "null", "undefined", "literal", "enum", "template_literal"];

/** @type {WeakMap<object, Check>} */
const checks = new WeakMap();
/** @type {WeakMap<object, [string, any][]>} */
const arrayFields = new WeakMap();
/**
 * Frozen arrays, each with the schema that has accepted its items.
 * @type {WeakMap<object, unknown>}
 */
const validArrays = new WeakMap();

/**
 * @param {any} schema
 * @returns {Check}
 */
export function standardCheck(schema) {
  let check = checks.get(schema);
  if (check === undefined) checks.set(schema, (check = withShortcut(shortcutOf(schema), build(schema))));
  return check;
}

/**
 * Only a primitive takes the shortcut, which would read all of an object.
 * @type {(shortcut: import("./shortcuts.js").Shortcut | undefined, check: Check) => Check}
 */
function withShortcut(shortcut, check) {
  if (shortcut === undefined) return check;
  return (value, other, found) => void ((typeof value === "object" || shortcut(value) === undefined) && check(value, other, found));
}

/**
 * @param {any} schema
 * @returns {Check}
 */
function build(schema) {
  const bare = fieldsOf(schema);
  if (bare) return only(isObject, objectCheck(bare, undefined), schema);
  const parts = schema._zod && zodCheck(schema, schema._zod.def);
  if (!parts) return wholeCheck(schema);
  return schema._zod.def.checks?.length > 0 ? refined(schema, parts) : parts;
}

/**
 * The check of a zod schema without its own refinements, if it consists of other schemas.
 * @param {any} schema
 * @param {Record<string, any>} def
 * @returns {Check | undefined}
 */
function zodCheck(schema, def) {
  switch (def.type) {
    case "optional":
    case "nonoptional":
    case "readonly":
      return standardCheck(def.innerType);
    case "nullable": {
      const inner = standardCheck(def.innerType);
      return (value, other, found) => void (value !== null && inner(value, other, found));
    }
    case "default":
    case "prefault":
      return withDefault(standardCheck(def.innerType), def);
    case "lazy":
      return deferred(() => standardCheck(schema._zod.innerType));
    case "pipe":
      return standardCheck(def.out);
    case "array":
      return only(Array.isArray, arrayCheck(def.element), schema);
    case "object":
      return only(isObject, deferred(() => objectCheck(Object.entries(def.shape), def.catchall)), schema);
    case "record":
      return def.keyType._zod.def.type === "string" && def.mode !== "loose" ? only(isObject, recordCheck(def), schema) : undefined;
    case "union":
      return only((value) => typeof value === "object" && value !== null, unionCheck(def), schema);
    default:
      return undefined;
  }
}

/** @param {unknown} value */
function isObject(value) {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/**
 * Leaves a value of another type to the schema, which words the violation.
 * @type {(hasType: (value: unknown) => boolean, check: Check, schema: unknown) => Check}
 */
function only(hasType, check, schema) {
  return (value, other, found) => (hasType(value) ? check(value, other, found) : void addIssues(schema, value, found));
}

/** @type {(schema: unknown, value: unknown, found: import("./schema.js").Mismatch[]) => {value?: unknown, issues?: unknown}} */
function addIssues(schema, value, found) {
  const result = runStandard(schema, value);
  if (result.issues) for (const issue of result.issues) found.push(mismatchOf(issue));
  return result;
}

/**
 * zod does not validate a default, so `z.email().default("")` allows `""`. Unlike such a primitive, an object or an
 * array keeps its violations, so that a command may fill it in step by step.
 * @type {(inner: Check, def: Record<string, any>) => Check}
 */
function withDefault(inner, def) {
  return (value, other, found) => {
    const count = found.length;
    inner(value, other, found);
    if (found.length === count || !equals(def.defaultValue, value)) return;
    if (typeof value !== "object" || value === null) found.length = count;
    else for (const mismatch of found.slice(count)) mismatch.isInDefault = true;
  };
}

/** @type {(element: unknown) => Check} */
function arrayCheck(element) {
  const items = changedItems(standardCheck(element));
  return (value, other, found) => void (validArrays.get(value) !== element && items(value, other, found));
}

/**
 * Notes the arrays at the top of a new event's data, so that a state which takes one over need not validate its items again.
 * @param {any} schema The event's, which has accepted the data.
 * @param {Record<string, unknown>} data
 */
export function noteValidArrays(schema, data) {
  let arrays = arrayFields.get(schema);
  if (arrays === undefined) {
    /** @type {[string, any][]} */
    const fields = fieldsOf(schema) ?? Object.entries(schema._zod?.def.shape ?? {});
    arrayFields.set(schema, (arrays = fields.filter(([, it]) => it._zod?.def.type === "array")));
  }
  for (let at = 0; at < arrays.length; at++) {
    const [name, field] = /** @type {[string, any]} */ (arrays[at]);
    if (Array.isArray(data[name])) validArrays.set(data[name], field._zod.def.element);
  }
}

/** @type {(fields: [string, unknown][], catchall: unknown) => Check} */
function objectCheck(fields, catchall) {
  const named = new Map(fields.map(([name, schema]) => [name, standardCheck(schema)]));
  const unnamed = catchall ? standardCheck(catchall) : undeclared;
  const mayLack = (/** @type {{value: unknown} | undefined} */ missing) => missing !== undefined && missing.value === undefined;
  const required = fields.filter(([, schema]) => /** @type {any} */ (schema)._zod?.optout !== "optional" && !mayLack(ofMissing(schema)));
  return changedFields(named, () => unnamed, required.map(([name]) => name));
}

/** @type {(def: Record<string, any>) => Check} */
function recordCheck({ keyType, valueType }) {
  const check = standardCheck(valueType);
  /** @type {(key: string) => Check} */
  const checkOf = (key) => (value, other, found) => {
    if (other === undefined) addIssues(keyType, key, found);
    check(value, other, found);
  };
  return changedFields(new Map(), checkOf, []);
}

/** @type {(def: {options: any[], discriminator?: string} | Record<string, any>) => Check} */
function unionCheck({ options, discriminator }) {
  /** @type {any[]} */
  const containers = options.filter((/** @type {any} */ it) => !PRIMITIVE_TYPES.includes(it._zod.def.type));
  /** @type {(option: any, value: any) => boolean} */
  const hasTag = (option, value) => discriminator === undefined || (option._zod.propValues?.[discriminator]?.has(value?.[discriminator]) ?? true);
  /** @type {(option: any, value: any) => boolean} */
  const hasKind = (option, value) => !(Array.isArray(value) ? ["object", "record"] : ["array"]).includes(option._zod.def.type);
  return anyAlternative((value) => containers.filter((it) => hasKind(it, value) && hasTag(it, value)).map(standardCheck));
}

/**
 * Adds the `min`, `max` and `refine` of a zod schema, through a copy of it that skips its parts.
 * @type {(schema: any, parts: Check) => Check}
 */
function refined(schema, parts) {
  const shallow = new schema._zod.constr(schema._zod.def);
  shallow._zod.parse = (/** @type {unknown} */ payload) => payload;
  return (value, other, found) => {
    const count = found.length;
    parts(value, other, found);
    if (found.length > count) return;
    try {
      addIssues(shallow, value, found);
    } catch (error) {
      if (!(error instanceof ContractError)) throw error;
      // A refinement may sort its argument, but the state is frozen. The whole schema gives it a copy.
      addIssues(schema, value, found);
    }
  };
}

/**
 * A state never passes through its schema, so a value that is valid only after `coerce` or `catch` is a violation.
 * @type {(schema: any, value: unknown, found: import("./schema.js").Mismatch[]) => void}
 */
function checkPrimitive(schema, value, found) {
  const { issues, value: result } = addIssues(schema, value, found);
  const isTidied = typeof result === "string" && typeof value === "string" && schema._zod?.def.type !== "catch";
  if (!issues && result !== value && !isTidied) found.push({ pointer: "", detail: "the schema would replace this value" });
}

/** @type {(schema: unknown) => Check} */
function wholeCheck(schema) {
  const large = deferred(() => {
    const root = describedIfPossible(schema, "output") ?? {};
    return new JsonChecks(root, false).of([root]);
  });
  return (value, other, found) => {
    if (typeof value !== "object" || value === null) return checkPrimitive(schema, value, found);
    if (partsLeft(value, MAX_WHOLE_PARTS) < 0 || partsLeft(other, MAX_WHOLE_PARTS) < 0) return large(value, other, found);
    const result = addIssues(schema, value, found);
    if (result.issues) return;
    for (const pointer of lostFields(value, result.value)) found.push({ pointer, detail: UNDECLARED });
    for (const pointer of lostFields(result.value, value)) found.push({ pointer, detail: MISSING });
  };
}

/**
 * Subtracts a value's parts from `budget`, and stops below zero.
 * @type {(value: unknown, budget: number) => number}
 */
function partsLeft(value, budget) {
  if (typeof value !== "object" || value === null) return budget;
  const items = Array.isArray(value) ? value : Object.values(value);
  let left = budget - items.length;
  for (let at = 0; at < items.length && left >= 0; at++) left = partsLeft(items[at], left);
  return left;
}
