// Finds and drops the fields of a value that a JSON Schema does not declare. It does not validate the value.

import { ContractError, isPlain, pointerTo } from "./json.js";

/** An object keeps all its fields if its schema (`{}`, for example) has none of these keywords. */
const OBJECT_KEYWORDS = ["type", "properties", "patternProperties", "additionalProperties", "unevaluatedProperties", "required", "dependentSchemas", "if"];
/**
 * Libraries drop these keys from a record.
 * @type {(string | number)[]}
 */
const RESERVED_KEYS = ["__proto__", "constructor", "prototype"];

/**
 * Throws if the schema `root` has a reference that `declaredPart` cannot resolve.
 * @param {object} root
 * @param {string} path
 */
export function checkReferences(root, path) {
  let hasReference = false;
  let hasInnerId = false;
  JSON.stringify(root, function (key, value) {
    if (typeof value !== "string") return value;
    hasReference ||= key === "$ref";
    hasInnerId ||= key === "$id" && this !== root;
    if (key === "$dynamicRef" || (key === "$ref" && resolve(root, value) === undefined) || (hasReference && hasInnerId)) {
      throw new ContractError(`${path} may only use local references such as {$ref: "#/$defs/NAME"}, and cannot combine them with a nested $id`);
    }
    return value;
  });
}

/**
 * @param {object} root
 * @param {unknown} value A value that `seal` has returned.
 * @param {boolean} keepsUnlisted Whether an object keeps all its fields unless its schema has `properties`.
 * @param {any[]} schemas The parts of `root` that describe the value.
 * @returns {unknown}
 */
export function declaredPart(root, value, keepsUnlisted = false, schemas = [root]) {
  if (typeof value !== "object" || value === null) return value;
  const applied = [...new Set(schemas.flatMap((it) => applicable(root, it, value)))];
  if (applied.length === 0 || applied.some((it) => constants(it)?.some((one) => equals(one, value)))) return value;
  if (!Array.isArray(value) && !applied.some((it) => OBJECT_KEYWORDS.some((keyword) => it[keyword] !== undefined))) return value;

  /** @type {(key: string | number, fallback: string) => any[]} */
  const schemasOf = (key, fallback) => {
    const found = applied.flatMap((it) => children(it, key));
    return found.length > 0 ? found : applied.flatMap((it) => it[fallback] || []);
  };
  if (Array.isArray(value)) return value.map((item, index) => declaredPart(root, item, keepsUnlisted, schemasOf(index, "unevaluatedItems")));
  const keepsAll = keepsUnlisted && applied.every((it) => it.properties === undefined);
  const kept = [];
  for (const [key, item] of Object.entries(value)) {
    const found = schemasOf(key, "unevaluatedProperties");
    const isKept = keepsAll || found.length > 0 || applied.some((it) => it.required?.includes(key));
    if (isKept) kept.push([key, declaredPart(root, item, keepsUnlisted, found)]);
  }
  return Object.fromEntries(kept);
}

/**
 * Whether `properties` and `items` alone declare all of a value. Then `declaredPart`, which is far slower, would drop nothing.
 * @type {(schema: any, value: any) => boolean}
 */
export function isPlainlyDeclared(schema, value) {
  if (typeof value !== "object" || value === null) return true;
  if (Array.isArray(value)) return schema?.items && !schema.prefixItems && value.every((item) => isPlainlyDeclared(schema.items, item));
  for (const key in value) {
    const named = member(schema?.properties, key);
    if (named === undefined || !isPlainlyDeclared(named, value[key])) return false;
  }
  return true;
}

/**
 * The JSON pointers of the fields, at any depth, that `before` has and `after` lacks.
 * @param {any} before
 * @param {any} after
 * @returns {string[]}
 */
export function lostFields(before, after) {
  /** @type {string[]} */
  const lost = [];
  if (before === after || !(Array.isArray(before) || isPlain(before))) return lost;
  for (const key in before) {
    const item = /** @type {any} */ (before)[key];
    if (item === undefined) continue;
    if (!holds(after, key)) lost.push(pointerTo(key));
    else if (typeof item === "object") for (const inner of lostFields(item, after[key])) lost.push(pointerTo(key) + inner);
  }
  return lost;
}

/**
 * The JSON pointer of the first field of `value` that `root` does not declare and `kept` lacks.
 * @type {(root: any, value: any, kept: any, schemas?: any[]) => string | undefined}
 */
export function undeclaredField(root, value, kept, schemas = [root]) {
  if (value === kept || !(Array.isArray(value) || isPlain(value))) return undefined;
  // A library takes the first alternative that fits. If it coerces values, none may seem to.
  /** @type {Choice} */
  const first = (fitting, all) => (fitting.length > 0 ? fitting.slice(0, 1) : all);
  const applied = schemas.flatMap((it) => applicable(root, it, value, first));
  const isOpen = Array.isArray(value) || applied.every((it) => it.properties === undefined);
  for (const [key, item] of Array.isArray(value) ? value.entries() : Object.entries(value)) {
    const found = applied.flatMap((it) => children(it, key));
    const isDeclared = isOpen || found.length > 0 || applied.some((it) => it.unevaluatedProperties || it.required?.includes(key));
    const isReserved = RESERVED_KEYS.includes(key) && isPlain(kept) && applied.every((it) => !holds(it.properties, key));
    if (item !== undefined && (!isDeclared || isReserved) && !holds(kept, key)) return pointerTo(key);
    const inner = undeclaredField(root, item, holds(kept, key) ? kept[key] : undefined, found);
    if (inner !== undefined) return pointerTo(key) + inner;
  }
  return undefined;
}

/** @type {(value: unknown, key: string | number) => boolean} */
function holds(value, key) {
  return typeof value === "object" && value !== null && Object.hasOwn(value, key);
}

/** @typedef {(fitting: any[], all: any[]) => any[]} Choice Picks those alternatives of a union that apply. */

/**
 * Returns `schema` and those of its subschemas (under `$ref`, `allOf`, `anyOf` etc.) that apply to `value` itself.
 * @type {(root: object, schema: any, value: object, choose?: Choice) => Record<string, any>[]}
 */
function applicable(root, schema, value, choose) {
  if (!isPlain(schema)) return [];
  const alternatives = [...(schema.anyOf ?? []), ...(schema.oneOf ?? [])];
  const fitting = alternatives.filter((it) => fits(root, it, value));
  const parts = [...conjuncts(root, schema), ...(choose ? choose(fitting, alternatives) : fitting)];
  if (schema.if !== undefined) parts.push(fits(root, schema.if, value) ? schema.then : schema.else);
  for (const key in schema.dependentSchemas) if (Object.hasOwn(value, key)) parts.push(schema.dependentSchemas[key]);
  return [schema, ...parts.flatMap((it) => applicable(root, it, value, choose))];
}

/**
 * A partial validation: checks only `type`, `const`, `enum` and `required`, at any depth. It never rejects a valid
 * value, but may accept an invalid one.
 * @type {(root: object, schema: any, value: any) => boolean}
 */
function fits(root, schema, value) {
  if (!isPlain(schema)) return schema !== false;
  const type = typeOf(value);
  if (!hasType(schema, value)) return false;
  if (constants(schema)?.every((it) => !equals(it, value))) return false;
  if (type === "object" && schema.required?.some((/** @type {string} */ key) => !Object.hasOwn(value, key))) return false;
  const keys = type === "array" ? [...value.keys()] : type === "object" ? Object.keys(value) : [];
  const fitsHere = (/** @type {unknown} */ it) => fits(root, it, value);
  return (
    keys.every((key) => children(schema, key).every((it) => fits(root, it, value[key]))) &&
    conjuncts(root, schema).every(fitsHere) &&
    [schema.anyOf, schema.oneOf].every((alternatives) => alternatives?.some(fitsHere) ?? true)
  );
}

/** @type {(schema: Record<string, any>, value: unknown) => boolean} */
export function hasType({ type }, value) {
  if (Array.isArray(type)) return type.some((it) => hasType({ type: it }, value));
  return type === undefined || type === null || type === typeOf(value) || (type === "integer" && Number.isInteger(value));
}

/**
 * The subschemas for an item or a field.
 * @type {(schema: Record<string, any>, key: string | number) => any[]}
 */
export function children(schema, key) {
  if (typeof key === "number") return [schema.prefixItems?.[key] ?? schema.items].filter((it) => it !== undefined);
  const named = member(schema.properties, key);
  const found = named === undefined ? [] : [named];
  for (const pattern in schema.patternProperties) if (new RegExp(pattern, "u").test(key)) found.push(schema.patternProperties[pattern]);
  return found.length === 0 && schema.additionalProperties ? [schema.additionalProperties] : found;
}

/** @type {(root: object, schema: Record<string, any>) => any[]} */
function conjuncts(root, { $ref, allOf = [] }) {
  return $ref === undefined ? allOf : [resolve(root, $ref), ...allOf];
}

/** @type {(root: object, reference: string) => unknown} */
export function resolve(root, reference) {
  const [start, ...tokens] = decodeURIComponent(reference).split("/");
  return start === "#" ? tokens.reduce((at, token) => member(at, token.replaceAll("~1", "/").replaceAll("~0", "~")), root) : undefined;
}

/** @type {(schema: Record<string, any>) => unknown[] | undefined} */
export function constants(schema) {
  return schema.const === undefined ? schema.enum : [schema.const];
}

/** @type {(object: any, key: string) => any} */
function member(object, key) {
  return object && Object.hasOwn(object, key) ? object[key] : undefined;
}

/** @param {unknown} value */
function typeOf(value) {
  return value === null ? "null" : Array.isArray(value) ? "array" : typeof value;
}

/** @type {(a: any, b: any) => boolean} */
export function equals(a, b) {
  if (typeof a !== "object" || a === null || typeOf(a) !== typeOf(b)) return a === b;
  return Object.keys({ ...a, ...b }).every((key) => equals(member(a, key), member(b, key)));
}
