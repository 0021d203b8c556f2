// Checks the commands, transactions and calls that a module's code makes for the module itself. The node checks the
// others against their imports.

import { droppedField } from "./bodies.js";
import { clockReadings } from "./clock.js";
import { ContractError, own } from "./json.js";
import { isStandard, validate } from "./schema.js";
import { transactionIn } from "./sends.js";
import { shortcutOf } from "./shortcuts.js";

/** @typedef {{name: string, body: string}} Command */
/** @typedef {{type: string, command: Command, field?: string | null}} Made The node fills in a reply's `field`. */

/** The type to which a call is sent. Must match `crates/core/src/hidden.rs`. */
export const CALL_TYPE = "_call";

/**
 * The definition of the command, transaction or call, if the module has it.
 * @param {Record<string, any>} module
 * @param {Made} made
 * @returns {Record<string, any> | undefined}
 */
export function receiverOf(module, { type, command }) {
  const transaction = transactionIn(command);
  if (transaction !== undefined) return own(module.transactions, transaction);
  return own(type === CALL_TYPE ? module.calls : own(module.aggregates, type)?.commands, command.name);
}

/**
 * What an effect delivers, if anything.
 * @param {Record<string, any>} action
 * @param {string} source The type of the aggregate that has the effect.
 * @returns {Made | undefined}
 */
export function deliveredBy({ send, timer, transaction, call }, source) {
  if (call) return { type: CALL_TYPE, command: call };
  const delivery = send ?? timer ?? transaction;
  return delivery && { type: delivery.type ?? source, command: delivery.command };
}

/**
 * @param {Record<string, any>} module
 * @param {Made} made
 * @returns {{undeclared?: string | undefined, isValid: boolean}} `undeclared` points to a field that the receiver would
 *   drop. `isValid` if a Standard Schema of this module accepts the body, or can tell only on delivery.
 */
function inspectMade(module, made) {
  const schema = receiverOf(module, made)?.schema;
  if (schema === undefined) return { isValid: false };
  const body = JSON.parse(made.command.body);
  if (made.field) body[made.field] = "rejected";
  if (shortcutOf(schema)?.(body) !== undefined) return { isValid: true };
  const readings = clockReadings();
  const checked = validate(schema, body);
  const isValid = isStandard(schema) && (!checked.invalid || clockReadings() !== readings);
  return { undeclared: droppedField(schema, body, checked.invalid ? undefined : checked.value), isValid };
}

/**
 * Throws if the body has a field that its receiver would drop, and otherwise returns `isValid`. The node reports other
 * violations.
 * @type {(module: Record<string, any>, made: Made) => boolean}
 */
export function checkMade(module, made) {
  const { undeclared, isValid } = inspectMade(module, made);
  if (undeclared === undefined) return isValid;
  const name = transactionIn(made.command) ?? made.command.name;
  throw new ContractError(`the body for \`${name}\` has ${undeclared}, which its schema does not declare; declare the field, or leave it out`);
}

/**
 * Checks the bodies of an effect and of its replies, and sets `isChecked` if the node need not validate its command.
 * @param {Record<string, any>} module
 * @param {string} source
 * @param {{action: Record<string, any>, isChecked?: boolean}} effect
 */
export function checkEffect(module, source, effect) {
  const delivered = deliveredBy(effect.action, source);
  if (delivered) effect.isChecked = checkMade(module, delivered);
  const { done, rejected } = Object.values(effect.action)[0];
  if (done) checkReply(module, { type: source, ...done });
  if (rejected?.command) checkReply(module, { type: source, ...rejected });
}

/** @type {(module: Record<string, any>, reply: Made) => void} */
function checkReply(module, reply) {
  const definition = receiverOf(module, reply);
  if (definition !== undefined && definition.internal === undefined) {
    throw new ContractError(
      `\`${reply.command.name}\` reports the outcome of an effect, but any client can send it; give it \`internal: true\`, or \`internal: false\` if that is meant`,
    );
  }
  checkMade(module, reply);
}
