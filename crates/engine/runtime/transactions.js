// Runs a module's named transactions. `actors/src/modules/transactions.rs` is the Rust side.

import { fieldsOf } from "./bare-fields.js";
import { readBody } from "./bodies.js";
import { withClock } from "./clock.js";
import { ContractError, fields, isPlain, kindOf, own, seal } from "./json.js";
import { isStandard, runStandard } from "./schema.js";
import { isId, readSend, readTarget } from "./sends.js";

/** @typedef {import("./runner.js").Runner} Runner */
/** @typedef {import("./schema.js").Mismatch} Mismatch */
/** @typedef {import("./sends.js").Target} Target */
/** @typedef {{now: number, principal: string | null, occurredAt: number | null, metadata?: import("./metadata.js").Metadata | undefined, sequences: number[]}} Context */

const PARTICIPANT_KEYS = ["type", "id"];

/**
 * Like `Array.from` with a function, which QuickJS takes far longer for.
 * @type {<T>(items: unknown[], read: (item: unknown) => T) => T[]}
 */
function readEach(items, read) {
  const all = [];
  for (let at = 0; at < items.length; at++) all[at] = read(items[at]);
  return all;
}

/**
 * @param {Runner} runner
 * @param {string} name
 * @param {unknown} body
 * @param {number} now The time that the clock shows while the body is validated.
 * @param {boolean} isInvalid Whether the body violates a schema that the node checks.
 * @returns {{invalid?: Mismatch | undefined, participants: Target[]}}
 */
export function participants(runner, name, body, now, isInvalid = false) {
  const owner = `the transaction ${name}`;
  runner.enter(owner, "", "schema");
  const prepared = runner.transaction(name);
  const transaction = prepared.definition;
  const checked = bodyOf(prepared, body, now, true);
  runner.enter(owner, "", "participants");
  if (checked.invalid || isInvalid) return { invalid: checked.invalid, participants: participantsOfInvalid(transaction, body, now) };
  const returned = transaction.participants(checked.value);
  if (!Array.isArray(returned)) throw new ContractError(`the function must return an array of {type, id}, but returned ${kindOf(returned)}`);
  return { participants: readEach(returned, readParticipant) };
}

/** @type {(transaction: import("./prepared.js").Decider, body: unknown, now: number, trims: boolean) => ReturnType<typeof readBody>} */
function bodyOf({ definition, shortcut }, body, now, trims) {
  const value = shortcut?.(body);
  return value === undefined ? withClock(now, () => readBody(definition.schema, body, trims)) : { value };
}

/**
 * Tries to find the participants even though the body is invalid. The request may be a retry of one that an earlier
 * module version accepted, in which case the participants have stored the original reply.
 * @param {Record<string, any>} transaction
 * @param {unknown} body
 * @param {number} now
 * @returns {Target[]}
 */
function participantsOfInvalid(transaction, body, now) {
  try {
    const converted = withClock(now, () => convertedAnyway(transaction.schema, body));
    return transaction.participants(converted).filter((/** @type {{id: unknown}} */ it) => isId(it.id)).map(readParticipant);
  } catch {
    // The module's `participants` function may throw on an invalid body. The client then gets the schema violation.
    return [];
  }
}

/**
 * What a schema makes of a value, as far as its violations allow. An id may come from a default, or be trimmed.
 * @type {(schema: any, value: any) => unknown}
 */
function convertedAnyway(schema, value) {
  const bare = fieldsOf(schema);
  if (bare) return { ...value, ...Object.fromEntries(bare.map(([name, field]) => [name, convertedAnyway(field, own(value, name))])) };
  if (!isStandard(schema)) return value;
  // zod's Standard Schema gives no value beside its issues.
  const result = schema._zod ? schema._zod.run({ value, issues: [] }, { async: false }) : runStandard(schema, value);
  return result.value ?? value;
}

/** @param {unknown} returned */
function readParticipant(returned) {
  const { type, id } = fields(returned, "a participant", PARTICIPANT_KEYS);
  return readTarget(type, id, "a participant");
}

/**
 * @param {Runner} runner
 * @param {string} name
 * @param {unknown[]} states One for each entry that `participants` has returned. Before `decide`, this function seals them in place.
 * @param {unknown} body
 * @param {Context} context
 * @param {boolean} trims As for `readBody`.
 * @returns {Record<string, any>} `invalid`, `rejection` or `commands`.
 */
export function transact(runner, name, states, body, context, trims) {
  const owner = `the transaction ${name}`;
  runner.enter(owner, "", "schema");
  const prepared = runner.transaction(name);
  const checked = bodyOf(prepared, body, context.now, trims);
  if (checked.invalid) return checked;
  runner.enter(owner, "", "decide");
  for (let at = 0; at < states.length; at++) states[at] = seal(states[at], `the state of participant ${at}`);
  const outcome = withClock(context.now, () => runner.random.decide(prepared, states.slice(), checked.value, context));
  if (Array.isArray(outcome)) return { commands: readEach(outcome, readSend) };
  if (isPlain(outcome) && outcome.rejection !== undefined) return { rejection: runner.rejection(prepared.definition, outcome) };
  throw new ContractError(`the function must return an array of commands or {rejection}, but returned ${kindOf(outcome)}`);
}
