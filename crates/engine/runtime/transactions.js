// Runs a module's named transactions. `actors/src/modules/transactions.rs` is the Rust side.

import { readBody } from "./bodies.js";
import { withClock } from "./clock.js";
import { ContractError, fields, isPlain, kindOf, seal } from "./json.js";
import { isId, readSend, readTarget } from "./sends.js";

/** @typedef {import("./runner.js").Runner} Runner */
/** @typedef {import("./schema.js").Mismatch} Mismatch */
/** @typedef {import("./sends.js").Target} Target */
/** @typedef {{now: number, principal: string | null, occurredAt: number | null, sequences: number[]}} Context */

/**
 * @param {Runner} runner
 * @param {string} name
 * @param {unknown} body
 * @param {number} now The time that the clock shows while the body is validated.
 * @param {boolean} isInvalid Whether the body violates a schema that the node checks.
 * @returns {{invalid?: Mismatch | undefined, participants: Target[]}}
 */
export function participants(runner, name, body, now, isInvalid = false) {
  const transaction = runner.module.transactions[name];
  runner.enter(`the transaction ${name}`, "", "schema");
  const checked = withClock(now, () => readBody(transaction.schema, body, true));
  runner.enter(`the transaction ${name}`, "", "participants");
  if (checked.invalid || isInvalid) return { invalid: checked.invalid, participants: participantsOfInvalid(transaction, body) };
  const returned = transaction.participants(checked.value);
  if (!Array.isArray(returned)) throw new ContractError(`the function must return an array of {type, id}, but returned ${kindOf(returned)}`);
  return { participants: Array.from(returned, readParticipant) };
}

/**
 * Tries to find the participants even though the body is invalid. The request may be a retry of one that an earlier
 * module version accepted, in which case the participants have stored the original reply.
 * @param {{participants: (body: unknown) => {id: unknown}[]}} transaction
 * @param {unknown} body
 * @returns {Target[]}
 */
function participantsOfInvalid(transaction, body) {
  try {
    return transaction.participants(body).filter((it) => isId(it.id)).map(readParticipant);
  } catch {
    // The module's `participants` function may throw on an invalid body. The client then gets the schema violation.
    return [];
  }
}

/** @param {unknown} returned */
function readParticipant(returned) {
  const { type, id } = fields(returned, "a participant", ["type", "id"]);
  return readTarget(type, id, "a participant");
}

/**
 * @param {Runner} runner
 * @param {string} name
 * @param {unknown[]} states One for each entry that `participants` has returned.
 * @param {unknown} body
 * @param {Context} context
 * @param {boolean} trims As for `readBody`.
 * @returns {Record<string, any>} `invalid`, `rejection` or `commands`.
 */
export function transact(runner, name, states, body, context, trims) {
  const transaction = runner.module.transactions[name];
  runner.enter(`the transaction ${name}`, "", "schema");
  const checked = withClock(context.now, () => readBody(transaction.schema, body, trims));
  if (checked.invalid) return checked;
  runner.enter(`the transaction ${name}`, "", "decide");
  const sealed = states.map((state, index) => seal(state, `the state of participant ${index}`));
  const decide = runner.reads.checked(transaction.decide);
  const outcome = withClock(context.now, () => runner.random.decide(decide, transaction, sealed, checked.value, context));
  if (Array.isArray(outcome)) return { commands: Array.from(outcome, (it) => readSend(it)) };
  if (isPlain(outcome) && outcome.rejection !== undefined) return { rejection: runner.rejection(transaction, outcome) };
  throw new ContractError(`the function must return an array of commands or {rejection}, but returned ${kindOf(outcome)}`);
}
