// Limits the size of a state. Its *weight* estimates the heap that it takes.
//
// Invariant: a weight depends only on the JSON value, and `src/values.rs` computes the same. So a command has one outcome
// in the test kit and on every node.

import { ContractError, native } from "./json.js";

/** The default of `modules.max_state_bytes`. */
export const MAX_STATE_BYTES = 16 << 20;

const OBJECT_BYTES = 128;
const ENTRY_BYTES = 32;
const STRING_BYTES = 32;
const KEY_BYTES = 16;

/** @type {WeakMap<object, number>} */
const weights = new WeakMap();

/**
 * @param {unknown} value Must have been frozen by `seal`.
 * @returns {number}
 */
export function weightOf(value) {
  if (native.weigh) return native.weigh(value);
  if (typeof value === "string") return STRING_BYTES + 2 * value.length;
  if (typeof value !== "object" || value === null) return 0;
  let weight = weights.get(value);
  if (weight !== undefined) return weight;
  weight = OBJECT_BYTES;
  for (const item of Object.values(value)) weight += ENTRY_BYTES + weightOf(item);
  if (!Array.isArray(value)) for (const key of Object.keys(value)) weight += KEY_BYTES + 2 * key.length;
  weights.set(value, weight);
  return weight;
}

/**
 * Throws if a command has made a state heavier than both the limit and its `earlier` state. So an aggregate that is
 * already above the limit can shrink.
 * @type {(state: unknown, earlier: unknown, limit: number) => void}
 */
export function checkGrowth(state, earlier, limit) {
  if ((native.largestBytes?.() ?? Infinity) <= limit) return;
  const weight = weightOf(state);
  if (weight <= limit || weight <= weightOf(earlier)) return;
  // `crates/http/src/response/problem.rs` reads the limit from this text.
  throw new ContractError(
    `the state would grow to ${weight} bytes, but the limit is ${limit} (modules.max_state_bytes). Commands that do not enlarge it still work: ` +
      "remove old entries, or split it into several aggregates (docs/modules.md#large-states)",
  );
}
