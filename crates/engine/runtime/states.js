// Compares what a command has changed in a state with the `state` schema.

import { JsonChecks } from "./json-checks.js";
import { isStandard, violation } from "./schema.js";
import { noteValidArrays, standardCheck } from "./standard-checks.js";

/** @typedef {import("./changes.js").Mismatch} Mismatch */

/** @type {WeakMap<object, import("./changes.js").Check>} */
const checks = new WeakMap();

/**
 * Throws if the state violates the schema at a path where the earlier one did not. So an aggregate whose history is older
 * than a rule still takes commands.
 * @param {Record<string, any>} aggregate
 * @param {unknown} state
 * @param {unknown} earlier
 * @param {import("./runner.js").Event[]} events
 * @param {string} command
 */
export function checkState({ state: schema, events: definitions }, state, earlier, events, command) {
  for (let at = 0; at < events.length; at++) {
    const { type, data } = /** @type {(typeof events)[number]} */ (events[at]);
    if (definitions[type].schema !== undefined) noteValidArrays(definitions[type].schema, data);
  }
  const added = addedViolation(schema, state, earlier);
  if (added) throw violation(`the state after \`${command}\``, added);
}

/**
 * The first violation of `state` at a path where `earlier` has none. A missing field does not excuse a wrong value.
 * @type {(schema: any, state: unknown, earlier: unknown) => Mismatch | undefined}
 */
export function addedViolation(schema, state, earlier) {
  let check = checks.get(schema);
  if (check === undefined) checks.set(schema, (check = isStandard(schema) ? standardCheck(schema) : new JsonChecks(schema, true).of([schema])));
  /** @type {Mismatch[]} */
  const found = [];
  check(state, earlier, found);
  if (found.length === 0) return undefined;
  /** @type {Mismatch[]} */
  const former = [];
  check(earlier, state, former);
  const tolerated = new Set(former.filter((it) => holds(earlier, it) || !holds(state, it)).map((it) => it.pointer));
  return found.find((it) => !it.isInDefault && !tolerated.has(it.pointer));
}

/**
 * Whether a state has a value at the place of a violation.
 * @type {(state: any, mismatch: Mismatch) => boolean}
 */
function holds(state, { pointer }) {
  const keys = pointer.split("/").slice(1).map((key) => key.replaceAll("~1", "/").replaceAll("~0", "~"));
  return keys.reduce((value, key) => value?.[key], state) !== undefined;
}
