// Runs the `unique` functions of an aggregate type. `actors/src/runtime/unique.rs` is the Rust side.

import { withClock } from "./clock.js";
import { ContractError, kindOf, text } from "./json.js";

/** @typedef {import("./runner.js").Runner} Runner */
/** @typedef {[name: string, value: string][]} Values */

export const VALUE_TAKEN = "value-taken";
const MAX_VALUES = 16;

/**
 * Runs the `unique` functions on an existing aggregate's state. The caller must disable the clock.
 * @param {Runner} runner
 * @param {string} type
 * @param {unknown} state A deeply frozen value, as returned by `seal`.
 * @param {string} id
 */
export function uniqueValues(runner, type, state, id) {
  const functions = runner.module.aggregates[type].unique ?? {};
  const names = Object.keys(functions);
  /** @type {unknown[]} */
  const none = runner.module.api >= 3 ? [null, undefined, "", false] : [null, undefined];
  /** @type {Values} */
  const values = [];
  for (let index = 0; index < names.length; index++) {
    const name = /** @type {string} */ (names[index]);
    runner.enter(type, name, "unique");
    const result = runner.reads.checked(functions[name]).call(functions, state, id);
    if (none.includes(result)) continue;
    if (typeof result === "string") values.push([name, text(result, "the value")]);
    else if (Array.isArray(result)) {
      const given = result.filter((value) => !none.includes(value));
      if (given.length > MAX_VALUES) throw new ContractError(`it returned ${given.length} values, but the limit is ${MAX_VALUES}`);
      for (const value of given) values.push([name, text(value, "each value")]);
    } else throw new ContractError(`the function must return a string, an array of strings or null, but returned ${kindOf(result)}`);
  }
  return values;
}

/**
 * The unique values before and after a command, if they differ.
 * @param {Runner} runner
 * @param {string} type
 * @param {unknown} earlier
 * @param {unknown} resulting
 * @param {import("./runner.js").Context} context
 */
export function uniqueChange(runner, type, earlier, resulting, { id, sequence }) {
  const after = withClock(null, () => uniqueValues(runner, type, resulting, id));
  /** @type {Values} */
  let before = [];
  try {
    if (sequence > 0) before = withClock(null, () => uniqueValues(runner, type, earlier, id));
  } catch {
    // A `unique` function threw for the old state, but not for the new one. Treat all values as newly claimed.
  }
  let isSame = before.length === after.length;
  for (let at = 0; isSame && at < after.length; at++) isSame = before[at]?.[0] === after[at]?.[0] && before[at]?.[1] === after[at]?.[1];
  return isSame ? undefined : { before, after };
}
