// Validates plain JSON Schemas, which a node does outside the engine.

import { Ajv2020 } from "ajv/dist/2020.js";
import formats from "ajv-formats";

import { ContractError } from "../../runtime/json.js";

/** @typedef {import("../../runtime/schema.js").Mismatch} Mismatch */

/** A node's regular expressions run in linear time, so they have neither lookaround nor backreferences. */
const regExp = Object.assign(
  /** @type {(pattern: string, flags: string) => RegExp} */
  (pattern, flags) => {
    const tokens = pattern.match(/\\.|\[(?:\\.|[^\]\\])*\]|\(\?<?[=!]/gs) ?? [];
    if (tokens.some((token) => /^(\(|\\[1-9k])/.test(token))) throw new Error(`the pattern ${pattern} has lookaround or a backreference`);
    return new RegExp(pattern, flags);
  },
  { code: "new RegExp" },
);

const ajv = new Ajv2020({ strict: false, logger: false, addUsedSchema: false, code: { regExp } });
// A node asserts the formats of the standard, and ignores others.
formats.default(ajv, [
  "date", "date-time", "duration", "email", "hostname", "ipv4", "ipv6", "json-pointer", "regex", "relative-json-pointer",
  "time", "uri", "uri-reference", "uri-template", "uuid",
]);

/**
 * @param {object} schema
 * @param {string} path
 * @returns {(value: unknown) => Mismatch | undefined}
 */
export function compile(schema, path) {
  try {
    const isValid = ajv.compile(schema);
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
