// Describes a module's schemas and validates values against Standard Schemas, such as zod's. Validation against plain
// JSON Schemas is left to the node.

import { clockReadings, withAnyClock } from "./clock.js";
import { checkReferences, declaredPart, isPlainlyDeclared } from "./declared.js";
import { ContractError, isPlain, kindOf, pointerTo } from "./json.js";
import { RUNTIME } from "./version.js";

const EMPTY = { type: "object", properties: {}, additionalProperties: false };

/** The transformations of valibot that keep a value's type. */
const KEEPS_TYPE = (
  "trim trim_start trim_end to_lower_case to_upper_case to_min_value to_max_value normalize brand flavor readonly filter_items sort_items"
).split(" ");

/** @typedef {{pointer: string, detail: string}} Mismatch */

/**
 * The results of `droppingUndeclared`.
 * @type {WeakSet<object>}
 */
const dropping = new WeakSet();

/** @param {any} schema */
export function isStandard(schema) {
  return Boolean(schema?.["~standard"]);
}

/**
 * Returns a copy of a body's plain JSON Schema, for which `validate` drops undeclared fields.
 * @param {Record<string, unknown>} schema
 * @param {string} path
 */
export function droppingUndeclared(schema, path) {
  // A part behind a reference that cannot be followed would lose its fields.
  checkReferences(schema, path);
  const copy = { ...schema };
  dropping.add(copy);
  return copy;
}

/**
 * The JSON Schema of a schema's input or output.
 * @param {any} schema
 * @param {"input" | "output"} side
 * @param {string} path
 * @returns {Record<string, unknown>}
 */
export function jsonSchemaOf(schema, side, path) {
  const standard = schema?.["~standard"];
  if (!standard) {
    if (isPlain(schema)) return withoutDialect(schema);
    throw new ContractError(`${path} must be a JSON Schema or a Standard Schema, but is ${kindOf(schema)}`);
  }
  if (typeof standard.jsonSchema?.[side] !== "function") {
    throw new ContractError(
      `${path} is a Standard Schema without \`jsonSchema\`; use zod 4.2 or later (not zod/mini), ` +
        "or wrap a valibot schema in `toStandardJsonSchema`",
    );
  }
  try {
    const isValibot = standard.vendor === "valibot" && RUNTIME >= 2;
    return withoutDialect(standard.jsonSchema[side]({ target: "draft-2020-12", ...(isValibot && { libraryOptions: { overrideAction } }) }));
  } catch (error) {
    if (error instanceof ContractError) throw error;
    const reason = String(error instanceof Error ? error.message : error);
    throw new ContractError(`${path} has no JSON Schema: ${reason}${adviceFor(reason, side)}`);
  }
}

/**
 * Leaves out of a JSON Schema the actions of valibot that it cannot express, if they keep the type.
 * @param {{valibotAction: {kind: string, type: string}, jsonSchema: object, errors?: string[]}} context
 */
function overrideAction({ valibotAction: { kind, type }, jsonSchema, errors }) {
  return errors && (kind !== "transformation" || KEEPS_TYPE.includes(type)) ? jsonSchema : undefined;
}

/** @type {Record<"input" | "output", WeakMap<object, object | undefined>>} */
const described = { input: new WeakMap(), output: new WeakMap() };

/**
 * Like `jsonSchemaOf`, but cached, and `undefined` if that side has no JSON Schema.
 * @param {any} schema
 * @param {"input" | "output"} side
 */
export function describedIfPossible(schema, side) {
  try {
    if (!described[side].has(schema)) described[side].set(schema, withAnyClock(() => jsonSchemaOf(schema, side, "")));
  } catch (error) {
    if (!(error instanceof ContractError)) throw error;
    described[side].set(schema, undefined);
  }
  return described[side].get(schema);
}

/**
 * @param {string} reason Why a library has no JSON Schema.
 * @param {"input" | "output"} side
 */
function adviceFor(reason, side) {
  if (/\bdate\b/i.test(reason)) return "; a Date is not JSON, so use `z.iso.datetime()`, or `z.int()` for epoch milliseconds";
  return side === "output" && /transform/i.test(reason) ? "; keep the transform on the command's schema, and describe only its result here" : "";
}

/** @param {Record<string, unknown>} schema */
function withoutDialect(schema) {
  const copy = { ...schema };
  delete copy.$schema;
  return copy;
}

/**
 * Describes the fields of a command, an event or a rejection.
 * @param {any} schema
 * @param {"input" | "output"} side
 * @param {string} path
 */
export function describeFields(schema, side, path) {
  const json = jsonSchemaOf(schema ?? EMPTY, side, path);
  if (json.type !== undefined && json.type !== "object") throw new ContractError(`${path} must describe an object`);
  return { schema: json, isStandard: isStandard(schema) };
}

/**
 * Passes a value through a Standard Schema, which may add defaults and drop unknown keys.
 * @param {any} schema
 * @param {unknown} value
 * @returns {{value: any, invalid?: undefined} | {invalid: Mismatch}}
 */
export function validate(schema, value) {
  if (!schema?.["~standard"]) return { value: dropping.has(schema) && !isPlainlyDeclared(schema, value) ? declaredPart(schema, value, true) : value };
  const result = runStandard(schema, value);
  return result.issues ? { invalid: mismatchOf(result.issues[0]) } : { value: result.value };
}

/**
 * @param {any} schema A Standard Schema.
 * @param {unknown} value
 * @returns {{value?: unknown, issues?: unknown[]}}
 */
export function runStandard(schema, value) {
  // Always provide a clock, because luxon reads it while parsing. `certainMismatch`, for example, gets here while the
  // clock is forbidden.
  const result = withAnyClock(() => schema["~standard"].validate(value));
  if (!(result instanceof Promise)) return result;
  // zod also returns a promise when a refinement throws.
  result.catch(() => {});
  throw new ContractError("the schema threw an exception or is asynchronous; schemas must validate synchronously", { cause: result });
}

/**
 * @param {any} issue
 * @returns {Mismatch}
 */
export function mismatchOf(issue) {
  /** @type {any[]} */
  const path = issue?.path ?? [];
  return { pointer: path.map((part) => pointerTo(part?.key ?? part)).join(""), detail: String(issue?.message).toWellFormed() };
}

/**
 * Returns the value's schema violation, if any. Returns `undefined` if the schema read the clock, because its verdict
 * may then change with time. Such a value is validated later, when it is used.
 * @param {any} schema
 * @param {unknown} value
 */
export function certainMismatch(schema, value) {
  const before = clockReadings();
  const { invalid } = validate(schema, value);
  return clockReadings() === before ? invalid : undefined;
}

/**
 * The text of each of these fields that is a scalar once the body has passed its schema; `null` for an invalid body.
 * @param {any} schema
 * @param {unknown} body
 * @param {string[]} fields
 * @returns {Record<string, string> | null}
 */
export function convertedTexts(schema, body, fields) {
  const checked = validate(schema, body);
  if (checked.invalid) return null;
  const scalars = fields.filter((name) => ["string", "number", "bigint", "boolean"].includes(typeof checked.value?.[name]));
  return Object.fromEntries(scalars.map((name) => [name, String(checked.value[name]).toWellFormed()]));
}

/**
 * Validates a value that the module produced.
 * @param {any} schema
 * @param {unknown} value
 * @param {string} subject
 * @returns {any}
 */
export function conform(schema, value, subject) {
  const result = validate(schema, value);
  if (result.invalid) throw violation(subject, result.invalid);
  return result.value;
}

/** @type {(subject: string, mismatch: Mismatch) => ContractError} */
export function violation(subject, { pointer, detail }) {
  return new ContractError(`${subject} violates its schema${pointer && ` at ${pointer}`}: ${detail}`);
}
