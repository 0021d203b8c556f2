// Drops the fields of a value that a plain JSON Schema does not declare, as a zod object does. The result is validated
// afterwards, outside the engine.

import { ContractError, isPlain } from "./json.js";

/** An object keeps all its fields if its schema (`{}`, for example) has none of these keywords. */
const OBJECT_KEYWORDS = ["type", "properties", "patternProperties", "additionalProperties", "unevaluatedProperties", "required", "dependentSchemas", "if"];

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
 * The first field of an object that is required but missing, or that fails the partial validation of `fits`.
 * @param {object} root
 * @param {unknown} value
 * @returns {string | undefined}
 */
export function unfitField(root, value) {
  if (!isPlain(value)) return undefined;
  const applied = applicable(root, root, value);
  const missing = applied.flatMap((it) => it.required ?? []).find((key) => !Object.hasOwn(value, key));
  return missing ?? Object.keys(value).find((key) => applied.flatMap((it) => children(it, key)).some((it) => !fits(root, it, value[key])));
}

/**
 * Returns `schema` and those of its subschemas (under `$ref`, `allOf`, `anyOf` etc.) that apply to `value` itself.
 * @type {(root: object, schema: any, value: object) => Record<string, any>[]}
 */
function applicable(root, schema, value) {
  if (!isPlain(schema)) return [];
  const alternatives = [...(schema.anyOf ?? []), ...(schema.oneOf ?? [])];
  const parts = [...conjuncts(root, schema), ...alternatives.filter((it) => fits(root, it, value))];
  if (schema.if !== undefined) parts.push(fits(root, schema.if, value) ? schema.then : schema.else);
  for (const key in schema.dependentSchemas) if (Object.hasOwn(value, key)) parts.push(schema.dependentSchemas[key]);
  return [schema, ...parts.flatMap((it) => applicable(root, it, value))];
}

/**
 * A partial validation: checks only `type`, `const`, `enum` and `required`, at any depth. It never rejects a valid
 * value, but may accept an invalid one.
 * @type {(root: object, schema: any, value: any) => boolean}
 */
function fits(root, schema, value) {
  if (!isPlain(schema)) return schema !== false;
  const type = typeOf(value);
  if (![schema.type ?? type].flat().some((it) => it === type || (it === "integer" && Number.isInteger(value)))) return false;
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

/**
 * The subschemas for an item or a field.
 * @type {(schema: Record<string, any>, key: string | number) => any[]}
 */
function children(schema, key) {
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
function constants(schema) {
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
function equals(a, b) {
  if (typeof a !== "object" || a === null || typeOf(a) !== typeOf(b)) return a === b;
  return Object.keys({ ...a, ...b }).every((key) => equals(member(a, key), member(b, key)));
}
