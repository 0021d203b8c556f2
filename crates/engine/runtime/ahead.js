// Does work during one call for which the node would otherwise make further calls. Only a result is reported: whatever
// throws or is refused is left to the node's own call, so that failures are the same with and without this file.

import { receiverOf } from "./made.js";
import { certainMismatch, isStandard } from "./schema.js";

/** @typedef {import("./runner.js").Runner} Runner */
/** @typedef {import("./sends.js").Target} Target */
/** @typedef {() => boolean} NextEvent Resets the CPU limit, and returns whether the call has time left. */

/**
 * Sets `isChecked` on each effect whose command goes to one of this module's types and satisfies its Standard Schema.
 * A current module has done that in `checkEffect`.
 * @param {Runner} runner
 * @param {string} ownType
 * @param {{action: Record<string, any>, isChecked?: boolean}[] | undefined} effects
 * @param {NextEvent} nextEvent
 */
export function checkEffects(runner, ownType, effects, nextEvent) {
  if (effects === undefined || runner.isCurrent) return;
  for (let at = 0; at < effects.length; at++) {
    const effect = /** @type {(typeof effects)[number]} */ (effects[at]);
    const delivery = effect.action.send ?? effect.action.timer;
    if (delivery === undefined) continue;
    const { type = ownType, command } = delivery;
    const schema = receiverOf(runner.module, { type, command })?.schema;
    if (!isStandard(schema)) continue;
    if (!nextEvent()) return;
    runner.enter(type, command.name, "schema");
    try {
      effect.isChecked = certainMismatch(schema, JSON.parse(command.body)) === undefined;
    } catch {
      return;
    }
  }
}

/**
 * Decides a transaction's commands in order, up to the first that is not accepted or goes to another module.
 * @param {Runner} runner
 * @param {import("./sends.js").Send[]} commands
 * @param {Target[]} targets The transaction's participants.
 * @param {unknown[]} states Theirs, frozen by `seal`. This function changes the array, and `context.sequences` too.
 * @param {import("./transactions.js").Context} context
 * @param {NextEvent} nextEvent
 * @returns {Record<string, any>[]}
 */
export function decideCommands(runner, commands, targets, states, { now, principal, occurredAt, metadata, sequences }, nextEvent) {
  const decisions = [];
  for (let index = 0; index < commands.length; index++) {
    const { type, id, command } = /** @type {(typeof commands)[number]} */ (commands[index]);
    let at = 0;
    while (at < targets.length && (targets[at]?.id !== id || targets[at]?.type !== type)) at++;
    const sequence = sequences[at];
    if (sequence === undefined || !runner.hasCommand(type, command.name) || !nextEvent()) break;
    let decision;
    try {
      const context = { id, sequence, now, principal, occurredAt, metadata };
      decision = runner.decide(type, states[at], command.name, JSON.parse(command.body), context, !runner.isCurrent);
    } catch {
      break;
    }
    checkEffects(runner, type, decision.effects, nextEvent);
    decisions[index] = decision;
    if (decision.events === undefined) break;
    states[at] = decision.state;
    sequences[at] = sequence + decision.events.length;
  }
  return decisions;
}
