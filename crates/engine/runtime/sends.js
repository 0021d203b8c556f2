// Validates the commands that an inbox or transaction returns, and converts them for the node.

import { ContractError, fields, kindOf, sealObject, text } from "./json.js";

/** @typedef {{type: string, id: string}} Target */
/** @typedef {Target & {command: {name: string, body: string}}} Send */

/**
 * A transaction is encoded as a command whose name has this prefix. Must match
 * `crates/core/src/format/effects/transactions.rs`.
 */
const TRANSACTION = "transaction:";
export const SEND_KEYS = ["send", "id", "command", "body"];

/**
 * Whether a value can be used as an id. Integers can, because other systems often use numeric ids: 7 stands for "7".
 * @param {unknown} value
 * @returns {value is string | number}
 */
export function isId(value) {
  return typeof value === "string" || Number.isSafeInteger(value);
}

/**
 * @param {unknown} type
 * @param {unknown} id
 * @param {string} subject
 * @returns {Target}
 */
export function readTarget(type, id, subject) {
  if (typeof type === "string" && typeof id === "string" && type.isWellFormed()) return { type, id: id.toWellFormed() };
  if (!isId(id)) throw new ContractError(`\`id\` of ${subject} must be a string or a whole number, but is ${kindOf(id)}`);
  return { type: text(type, `the type of ${subject}`), id: String(id).toWellFormed() };
}

/**
 * @param {unknown} returned
 * @param {string[]} keys The allowed keys.
 * @returns {Send}
 */
export function readSend(returned, keys = SEND_KEYS) {
  const it = fields(returned, "a command", keys);
  const command = readCommand(text(it.command, "`command`"), it.body);
  const { type, id } = readTarget(it.send, it.id, `the target of \`${command.name}\``);
  return { type, id, command };
}

/**
 * @param {string} name The command's name. It must not start with `transaction:`, or a name taken from client data
 *   could run a transaction.
 * @param {unknown} body
 */
export function readCommand(name, body) {
  if (name.startsWith(TRANSACTION)) throw new ContractError("a transaction must be sent with `transaction`, not with `command`");
  return { name, body: JSON.stringify(sealObject(body, `the body of \`${name}\``)) };
}

/** @param {Record<string, any>} owner */
export function readTransaction({ transaction, body }) {
  const command = readCommand(text(transaction, "the name of a transaction"), body);
  return { ...command, name: TRANSACTION + command.name };
}

/** @param {{name: string} | undefined} command */
export function transactionIn(command) {
  return command?.name.startsWith(TRANSACTION) ? command.name.slice(TRANSACTION.length) : undefined;
}
