// Validates values against plain JSON Schemas in tests. A real node does this in Rust, outside the JavaScript engine.

import { Ajv2020 } from "ajv/dist/2020.js";

import { ContractError } from "../../runtime/json.js";
import { formats } from "./formats.js";
import { compilePattern } from "./patterns.js";

/** @typedef {import("../../runtime/schema.js").Mismatch} Mismatch */

const regExp = Object.assign(compilePattern, { code: "new RegExp" });
const ajv = new Ajv2020({ strict: false, logger: false, addUsedSchema: false, formats, code: { regExp } });
// Replace `multipleOf` with a check that tolerates rounding errors, as `actors/src/runtime/types/validation.rs` does.
// Inside `not` and `if`, where `createErrors` is false, the check stays exact.
ajv.removeKeyword("multipleOf").addKeyword({
  keyword: "multipleOf",
  type: "number",
  errors: false,
  error: { message: ({ schema }) => `must be a multiple of ${schema}` },
  compile(step, _, { createErrors }) {
    const tolerance = Number.isInteger(step) || createErrors === false ? 0 : 2 * Number.EPSILON;
    return (value) => Math.abs(value / step - Math.round(value / step)) <= tolerance * Math.abs(value / step);
  },
});

/**
 * @param {object} schema
 * @param {string} path
 * @returns {(value: unknown) => Mismatch | undefined}
 */
export function compile(schema, path) {
  try {
    // Ajv resolves `$ref: "#"` in an unregistered schema only if it has an id.
    const isValid = ajv.compile({ $id: "phalanx:///schema", ...schema });
    return (value) => (isValid(value) ? undefined : mismatchOf(isValid.errors?.at(-1)));
  } catch (error) {
    throw new ContractError(`the schema of ${path} is invalid: ${error instanceof Error ? error.message : error}`);
  }
}

/** @param {import("ajv").ErrorObject | undefined} error */
function mismatchOf(error) {
  const unknown = error?.params.additionalProperty;
  return { pointer: error?.instancePath ?? "", detail: `${error?.message}${unknown === undefined ? "" : `, but has ${unknown}`}` };
}

/** @param {Mismatch} mismatch */
export function violation({ pointer, detail }) {
  return `violates its schema${pointer && ` at ${pointer}`}: ${detail}`;
}
