// Validates effects against the schemas of the module under test, and converts them back to the form in which module
// code writes them.

import { readEffects } from "../../runtime/effects.js";
import { ContractError } from "../../runtime/json.js";
import { deliveredBy } from "../../runtime/made.js";
import { transactionIn } from "../../runtime/sends.js";
import { nextTime } from "./cron.js";
import { violation } from "./json-schema.js";

/** @typedef {import("./module.js").LoadedModule} LoadedModule */
/** @typedef {ReturnType<typeof readEffects>} Effects */

export const ID = /^(?!\.\.?$)(?=.{1,200}$)[\w.~:@+|=-]+(![\w.~:@+|=-]+)?$/;

/**
 * Throws if an effect is invalid, for example if it sends a command whose body violates a schema in `module`.
 * @param {LoadedModule} module
 * @param {string} source The type of the aggregate that produced the effects.
 * @param {Effects} effects
 */
export function checkEffects(module, source, effects) {
  /** @type {(type: string, command: {name: string, body: string}, field?: string | null) => void} */
  const check = (type, { name, body }, field) => {
    if (!module.has(type)) return;
    const value = field ? { ...JSON.parse(body), [field]: "rejected" } : JSON.parse(body);
    const mismatch = module.mismatch(module.aggregate(type), "commands", name, value);
    // Ignore a mismatch in `field`, which holds only a placeholder for the rejection code or call output.
    if (!mismatch || (field && `${mismatch.pointer}/`.startsWith(`/${field}/`))) return;
    throw new ContractError(`an effect is invalid: \`${name}\` for ${type} ${violation(mismatch)}`);
  };
  for (const { action } of effects) {
    const [sent, claimed] = [deliveredBy(action, source), action.claim ?? action.release];
    if (sent) module.boundary.checkSent(sent);
    if (claimed) module.boundary.checkClaim(claimed.namespace);
    if (action.erase) module.boundary.check({ kind: "erase", subject: action.erase.type });
  }
  for (const { call, timer } of effects.map(({ action }) => action)) {
    // Called only to validate the timer: `nextTime` throws for an unknown time zone.
    if (timer?.cron) nextTime(timer.cron, timer.zone, 0);
    const mismatch = call && module.has(call.name, "calls") && module.bodyMismatch("calls", call.name, JSON.parse(call.body));
    if (mismatch) throw new ContractError(`an effect is invalid: the call \`${call.name}\` ${violation(mismatch)}`);
  }
  for (const { type = source, id, command, done, rejected } of effects.flatMap(({ action }) => Object.values(action))) {
    if (id !== undefined && !ID.test(id)) throw new ContractError(`an effect is invalid: ${JSON.stringify(id)} is not a valid id`);
    const transaction = transactionIn(command);
    if (transaction !== undefined) checkTransaction(module, transaction, command.body);
    else if (command) check(type, command);
    for (const reply of [done, rejected]) {
      if (reply?.command) check(source, reply.command, reply.field);
    }
  }
}

/**
 * @param {LoadedModule} module
 * @param {string} name
 * @param {string} body
 */
function checkTransaction(module, name, body) {
  const mismatch = module.has(name, "transactions") && module.bodyMismatch("transactions", name, JSON.parse(body));
  if (mismatch) throw new ContractError(`an effect is invalid: the transaction \`${name}\` ${violation(mismatch)}`);
}

/**
 * Converts effects back to the form in which module code writes them, omitting empty bodies.
 * @param {Effects} effects
 */
export function asWritten(effects) {
  return effects.flatMap(({ action }) =>
    Object.entries(action).map(([kind, { name, type, namespace, at, command, body = "{}", done, rejected, ...rest }]) => {
      if (kind === "eraseAt") return { eraseAt: at };
      return {
        [kind]: name ?? type ?? namespace,
        ...rest,
        ...(at !== undefined && { at }),
        ...(body !== "{}" && { body: JSON.parse(body) }),
        ...(command && commandOf({ command })),
        ...(done && { done: commandOf(done) }),
        ...(rejected && { rejected: rejected.command ? commandOf(rejected) : "ignore" }),
      };
    }),
  );
}

/** @param {{command: {name: string, body: string}, field?: string | null}} owner */
function commandOf({ command: { name, body }, field }) {
  const transaction = transactionIn({ name });
  return { ...(transaction === undefined ? { command: name } : { transaction }), ...(body !== "{}" && { body: JSON.parse(body) }), ...(field && { field }) };
}

/**
 * Normalizes a test's expected effects like `asWritten`.
 * @param {unknown[]} effects
 */
export function expectedEffects(effects) {
  return asWritten(readEffects(effects, 0));
}
