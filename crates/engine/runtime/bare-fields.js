// Turns bare fields, such as `{title: z.string()}`, into the Standard Schema of an object. With zod's fields it is exactly
// `z.object`, which a module need not have bundled. Its fields may also come from other libraries.

import { ContractError, isPlain, kindOf } from "./json.js";
import { Mistakes } from "./mistakes.js";
import { isStandard, jsonSchemaOf, validate } from "./schema.js";
import { RUNTIME } from "./version.js";

/** @typedef {"input" | "output"} Side */
/** @typedef {[name: string, schema: any][]} Fields */

/**
 * The fields of each result of `objectSchema`.
 * @type {WeakMap<object, Fields>}
 */
const bareFields = new WeakMap();

/**
 * The fields of a schema, if it was written as bare fields.
 * @param {any} schema
 */
export function fieldsOf(schema) {
  return bareFields.get(schema);
}

/**
 * Whether a schema is written as bare fields. `undefined` does not count against that, because `strict.js` names it.
 * @param {unknown} schema
 * @returns {schema is Record<string, any>}
 */
export function isBare(schema) {
  if (!isPlain(schema) || isStandard(schema)) return false;
  const defined = Object.values(schema).filter((it) => it !== undefined);
  return defined.length > 0 && defined.every(isStandard);
}

/**
 * @param {Record<string, any>} bare
 * @param {string} path
 */
export function objectSchema(bare, path) {
  const fields = Object.entries(bare).filter(([, schema]) => schema !== undefined);
  const schema = {
    "~standard": {
      validate: (/** @type {unknown} */ value) => validateFields(fields, value),
      jsonSchema: { input: () => describeObject(fields, "input", path), output: () => describeObject(fields, "output", path) },
    },
  };
  bareFields.set(schema, fields);
  return schema;
}

/**
 * Whether two schemas are one, or were written as the same bare fields.
 * @param {any} one
 * @param {any} other
 */
export function isSameSchema(one, other) {
  const [ours, theirs] = [fieldsOf(one), fieldsOf(other)];
  if (ours === undefined || theirs === undefined) return one === other;
  return ours.length === theirs.length && ours.every(([name, schema], at) => name === theirs[at]?.[0] && schema === theirs[at][1]);
}

/**
 * What a Standard Schema makes of a missing value; `undefined` if it refuses one.
 * @param {unknown} schema
 * @returns {{value: unknown} | undefined}
 */
export function ofMissing(schema) {
  try {
    const result = validate(schema, undefined);
    return result.invalid ? undefined : result;
  } catch {
    // A preprocessor may take its input for granted.
    return undefined;
  }
}

/**
 * @param {Fields} fields
 * @param {any} value
 */
function validateFields(fields, value) {
  if (typeof value !== "object" || value === null || Array.isArray(value)) return { issues: [{ message: `expected an object, but got ${kindOf(value)}` }] };
  /** @type {Record<string, unknown>} */
  const kept = {};
  const issues = [];
  for (let at = 0; at < fields.length; at++) {
    const { 0: name, 1: schema } = /** @type {Fields[number]} */ (fields[at]);
    const isPresent = Object.hasOwn(value, name);
    const result = isPresent ? schema["~standard"].validate(value[name]) : validateMissing(schema);
    if (result instanceof Promise) return result;
    if (result.issues) issues.push({ message: result.issues[0]?.message, path: [name, ...(result.issues[0]?.path ?? [])] });
    else if (result.value !== undefined || (isPresent && RUNTIME >= 2)) kept[name] = result.value;
  }
  return issues.length > 0 ? { issues } : { value: kept };
}

/**
 * Whether a field follows the rules of `z.object` from this minor version of zod 4 on.
 * @type {(schema: any, minor: number) => boolean}
 */
function isZodFrom({ _zod }, minor) {
  return RUNTIME >= 2 && _zod !== undefined && (_zod.version.major > 4 || _zod.version.minor >= minor);
}

/**
 * `z.object` tells a missing field from `undefined`. `optin` and `optout` say whether its input and output may lack one.
 * @param {any} schema
 */
function validateMissing(schema) {
  const { optin, optout } = isZodFrom(schema, 3) ? schema._zod : {};
  if (optin === "optional" && optout === "optional" && isZodFrom(schema, 5)) return {};
  const result = schema["~standard"].validate(undefined);
  if (result instanceof Promise) return result;
  if (optin === undefined && isZodFrom(schema, 4)) return result.issues ? result : { issues: [{ message: "the field is required" }] };
  return result.issues && optout === "optional" ? {} : result;
}

/**
 * @param {Fields} fields
 * @param {Side} side
 * @param {string} path
 */
function describeObject(fields, side, path) {
  /** @type {Record<string, unknown>} */
  const $defs = {};
  const mistakes = new Mistakes();
  const properties = fields.map(([name, schema]) => [name, mistakes.attempt(() => embed(jsonSchemaOf(schema, side, `${path}.${name}`), name, $defs))]);
  mistakes.throwIfAny();
  const required = fields.filter(([, schema]) => isRequired(schema, side)).map(([name]) => name);
  return {
    type: "object",
    properties: Object.fromEntries(properties),
    ...(required.length > 0 && { required }),
    ...(side === "output" && { additionalProperties: false }),
    ...(Object.keys($defs).length > 0 && { $defs }),
  };
}

/**
 * A field with a default may be missing from the input, but is always in the output.
 * @param {any} schema
 * @param {Side} side
 */
function isRequired(schema, side) {
  if (isZodFrom(schema, 0)) return (side === "input" ? declaredInput(schema)._zod.optin : schema._zod.optout) === undefined;
  const missing = ofMissing(schema);
  return missing === undefined || (side === "output" && missing.value !== undefined);
}

/**
 * `catch` and `preprocess` take a missing field, but zod describes the schema inside them.
 * @param {any} schema
 * @returns {any}
 */
function declaredInput(schema) {
  const { def } = schema._zod;
  const inner = def.type === "catch" ? def.innerType : def.in?._zod.def.type === "transform" && def.out;
  return inner && isZodFrom(schema, 5) ? declaredInput(inner) : schema;
}

/**
 * Makes a field's JSON Schema a part of its object's. References start at the root, so their targets move to `$defs`.
 * @param {Record<string, any>} schema
 * @param {string} field
 * @param {Record<string, unknown>} $defs The object's definitions, to which this adds.
 * @returns {unknown}
 */
function embed({ $defs: own = {}, ...schema }, field, $defs) {
  /** @type {Map<string, string>} */
  const names = new Map();
  /** @type {(reference: string, wanted: string) => string} */
  const nameOf = (reference, wanted) => {
    let name = names.get(reference);
    if (name !== undefined) return name;
    name = wanted;
    for (let number = 2; Object.hasOwn($defs, name); number++) name = `${wanted}${number}`;
    names.set(reference, name);
    $defs[name] = true;
    return name;
  };
  /** @type {(key: string, value: unknown) => unknown} */
  const redirect = (key, value) => {
    if (key !== "$ref" || typeof value !== "string") return value;
    if (value === "#") return `#/$defs/${nameOf(value, field.replace(/\W/g, "_"))}`;
    if (!names.has(value)) throw new ContractError(`the field \`${field}\` has the reference ${value}, which needs the long form of a schema`);
    return `#/$defs/${names.get(value)}`;
  };
  const moved = (/** @type {unknown} */ part) => JSON.parse(JSON.stringify(part, redirect));

  const definitions = Object.keys(own).map((name) => [nameOf(`#/$defs/${name}`, name), own[name]]);
  for (const [name, definition] of definitions) $defs[name] = moved(definition);
  const embedded = moved(schema);
  const recursive = names.get("#");
  if (recursive === undefined) return embedded;
  $defs[recursive] = embedded;
  return { $ref: `#/$defs/${recursive}` };
}
