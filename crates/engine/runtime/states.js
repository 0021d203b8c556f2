// Compares a command's new state with the `state` schema. Only development and the test kit do this.

import { lostField } from "./conversions.js";
import { declaredPart, unfitField } from "./declared.js";
import { ContractError } from "./json.js";
import { conform, isStandard } from "./schema.js";

/**
 * Throws if the state violates the schema, has a field that the schema drops, or lacks one that has a default.
 * @param {any} schema
 * @param {unknown} state
 * @param {string} subject
 */
export function checkState(schema, state, subject) {
  const unfit = isStandard(schema) ? undefined : unfitField(schema, state);
  if (unfit !== undefined) throw new ContractError(`${subject} violates its schema at /${unfit}`);
  const described = isStandard(schema) ? conform(schema, state, subject) : declaredPart(schema, state, true);
  const undeclared = lostField(state, described);
  if (undeclared !== undefined) throw new ContractError(`${subject} has ${undeclared}, which its schema does not declare`);
  const missing = lostField(described, state);
  if (missing !== undefined) throw new ContractError(`${subject} lacks ${missing}; a default fills only the initial state`);
}
