// Derives the columns of a `from` view from its type's state, and compares declared columns with that state.

import { resolve } from "./declared.js";
import { ContractError, isPlain } from "./json.js";
import { Mistakes, suggestion } from "./mistakes.js";
import { isStandard, jsonSchemaOf, validate } from "./schema.js";
import { RUNTIME } from "./version.js";

/**
 * A field of a state. `types` has its JSON types other than null, or `any`.
 * @typedef {{types: string[], isNullable: boolean}} Field
 */

/** Must match `crates/core/src/api/projection/table.rs`. */
const RESERVED_COLUMNS = ["after", "cursor", "lag", "limit", "sort", "wait"];

/**
 * The JSON types that each type of column holds, except `json`, which holds all. A field gets the first that fits.
 * @type {Record<string, string[]>}
 */
const HOLDS = {
  text: ["string"],
  integer: ["integer"],
  boolean: ["boolean"],
  float: ["integer", "number"],
  time: ["integer", "number", "string"],
  list: ["array"],
};
const DERIVED_TYPES = ["text", "integer", "boolean", "float"];
/** Stands for an array that a `list` column cannot hold. */
const OTHER_ARRAY = "array of other values than strings";

/**
 * The fields that a type's `state` schema lists, if it lists any.
 * @param {Record<string, any>} aggregate
 * @param {string} type
 * @returns {{fields: Map<string, Field>, isOpen: boolean} | undefined} `isOpen` if the schema allows other fields.
 */
function stateFields(aggregate, type) {
  if (aggregate.state === undefined) return undefined;
  const root = jsonSchemaOf(aggregate.state, "output", `aggregates.${type}.state`);
  /** @type {any} */
  const object = typeof root.$ref === "string" ? resolve(root, root.$ref) : root;
  if (!isPlain(object?.properties)) return undefined;
  const fields = new Map();
  for (const [name, schema] of Object.entries(object.properties)) {
    const types = [...new Set(typesOf(root, schema, []))];
    const isPresent = (Array.isArray(object.required) && object.required.includes(name)) || (isStandard(aggregate.state) && schema.default !== undefined && supplies(aggregate, name));
    // A plain schema often has no `required`, and leaves it to `initial` to say which fields a state has.
    const isInitial = !isStandard(aggregate.state) && (aggregate.initial?.[name] ?? null) !== null;
    const isNullable = !(isPresent || isInitial) || types.includes("null") || types.includes("any");
    fields.set(name, { types: types.filter((it) => it !== "null"), isNullable });
  }
  return { fields, isOpen: Boolean(object.additionalProperties || object.patternProperties || object.allOf || object.anyOf || object.oneOf) };
}

/**
 * Whether the `state` schema fills in a missing field. `default` in its JSON Schema is only an annotation, but runtime 1
 * derived its columns from that.
 * @type {(aggregate: Record<string, any>, name: string) => boolean}
 */
function supplies({ state, initial }, name) {
  if (RUNTIME < 2) return true;
  const others = Object.fromEntries(Object.entries(initial ?? {}).filter(([key]) => key !== name));
  return [{}, others].some((without) => {
    const result = validate(state, without);
    return !result.invalid && result.value?.[name] !== undefined;
  });
}

/**
 * @param {object} root
 * @param {unknown} schema
 * @param {string[]} followed The references that have led here.
 * @returns {string[]}
 */
function typesOf(root, schema, followed) {
  if (!isPlain(schema)) return ["any"];
  const constants = schema.const === undefined ? schema.enum : [schema.const];
  if (Array.isArray(constants)) return constants.map(typeOfConstant);
  if (schema.type !== undefined) {
    const holdsStrings = () => typesOf(root, schema.items, followed).every((it) => it === "string" || it === "any");
    return [schema.type].flat().map((it) => (it === "array" && !holdsStrings() ? OTHER_ARRAY : it));
  }
  const { $ref } = schema;
  if (typeof $ref === "string") return followed.includes($ref) ? [] : typesOf(root, resolve(root, $ref), [...followed, $ref]);
  const alternatives = schema.anyOf ?? schema.oneOf;
  return Array.isArray(alternatives) ? alternatives.flatMap((it) => typesOf(root, it, followed)) : ["any"];
}

/** @param {unknown} value */
function typeOfConstant(value) {
  if (value === null) return "null";
  if (Array.isArray(value)) return "array";
  return Number.isInteger(value) ? "integer" : typeof value;
}

/** @type {(type: string, field: Field) => boolean} */
function holds(type, field) {
  return field.types.every((it) => HOLDS[type]?.includes(it));
}

/** @param {Field} field */
function columnOf(field) {
  return { type: DERIVED_TYPES.find((type) => holds(type, field)) ?? "json", nullable: field.isNullable };
}

/**
 * The columns, other than the key, of a `from` view whose `columns` is a list of names or omitted.
 * @param {Record<string, any>} view
 * @param {string} path
 * @param {Record<string, any> | undefined} aggregate Its type, if the module defines that or imports its state.
 * @returns {Record<string, unknown>}
 */
export function derivedColumns({ from, key, columns }, path, aggregate) {
  const advice = 'give each column its type, as in `columns: {title: "text"}`';
  if (!aggregate) throw new ContractError(`${path}.from names \`${from}\`, which is not a type of this module; correct that, or import its state`);
  if (columns === undefined && aggregate.present !== undefined) {
    throw new ContractError(`${path} must name its \`columns\`, because it would show the fields that \`present\` of ${from} hides`);
  }
  const fields = stateFields(aggregate, from)?.fields;
  if (!fields) throw new ContractError(`${path} needs a \`state\` schema of ${from} that lists its fields; add one, or ${advice}`);
  const mistakes = new Mistakes();
  const derived = [];
  for (const name of columns ?? fields.keys()) {
    const field = fields.get(name);
    if (name === key && !field) continue;
    if (!field) mistakes.add(noField(`${path}.columns`, String(name), from, [...fields.keys()]));
    else if (name === key || RESERVED_COLUMNS.includes(name)) {
      const why = name === key ? "the key, which holds the aggregate's id" : "queries";
      mistakes.add(`${path} cannot show the field \`${name}\` of ${from}, because that name is reserved for ${why}; rename the field, or list the other \`columns\``);
    } else derived.push([name, columnOf(field)]);
  }
  mistakes.throwIfAny();
  return Object.fromEntries(derived);
}

/**
 * Notes each column of a `from` view without `row` that its type's states do not fill.
 * @param {Record<string, any>} view
 * @param {string} path
 * @param {Record<string, any>} aggregate
 * @param {Mistakes} mistakes
 */
export function compareColumns({ from, key, columns }, path, aggregate, mistakes) {
  const state = stateFields(aggregate, from);
  if (!state && aggregate.state !== undefined) return;
  const names = state ? [...state.fields.keys()] : Object.keys(aggregate.initial ?? {});
  for (const [name, written] of Object.entries(columns)) {
    if (name === key) continue;
    if (!names.includes(name) && !state?.isOpen) mistakes.add(noField(`${path}.columns`, name, state ? from : `\`initial\` of ${from}`, names));
    const field = state?.fields.get(name);
    if (!field || field.types.includes("any")) continue;
    const column = isPlain(written) ? written : { type: written };
    if (Object.hasOwn(HOLDS, column.type) && !holds(column.type, field)) {
      const found = field.types.join(" or ");
      mistakes.add(`${path}.columns.${name} is ${column.type}, but that field of ${from} has the type ${found}; use "${columnOf(field).type}", or change the field`);
    }
    if (field.isNullable && !column.nullable) mistakes.add(`${path}.columns.${name} needs \`nullable: true\`, because that field of ${from} may be null or missing`);
  }
}

/** @type {(path: string, name: string, owner: string, known: string[]) => string} */
function noField(path, name, owner, known) {
  return `${path} has \`${name}\`, which is not a field of ${owner}${suggestion(name, known)}`;
}
