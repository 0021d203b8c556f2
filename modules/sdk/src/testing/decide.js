// Decides a command or an erasure for one aggregate, and validates the result as a node would.

import { doubtfulTimeMessage } from "../../runtime/effects.js";
import { ContractError, sealObject } from "../../runtime/json.js";
import { checkEffects } from "./effects.js";
import { checkedMetadata } from "./metadata.js";

/** @typedef {import("./module.js").LoadedModule} LoadedModule */
/** @typedef {import("./answer.js").Reply} Reply */
/** @typedef {import("../../types/testing.js").Circumstances} Circumstances */
/** @typedef {{type: string, id: string, sequence: number, state: unknown}} Stream */

/** 52 weeks. */
const CLOCK_SHIFT_MS = 52 * 7 * 86_400_000;

/**
 * @param {LoadedModule} module
 * @param {Stream} stream
 * @param {string} command
 * @param {unknown} [body]
 * @param {Circumstances} [circumstances]
 * @param {boolean} trims Whether the body loses its undeclared fields, as one that is already stored does.
 * @returns {{after: Stream, reply: Reply}}
 */
export function decide(module, stream, command, body, circumstances, trims = false) {
  const aggregate = module.aggregate(stream.type);
  const sent = asSent(body, command);
  const { isStandard } = module.part(aggregate, "commands", command);
  const invalid = isStandard ? undefined : module.mismatch(aggregate, "commands", command, sent);
  const context = contextOf(stream, circumstances);
  /** @type {Reply} */
  const reply = invalid ? { invalid } : module.run((runner) => runner.decide(stream.type, stream.state, command, sent, context, trims), circumstances);
  if (reply.rejection) module.conform(aggregate, "rejections", reply.rejection.code, reply.rejection.fields);
  if (!reply.events) return { after: stream, reply };
  for (const event of reply.events) module.conform(aggregate, "events", event.type, event.data);
  checkEffects(module, stream.type, reply.effects);
  const later = { ...context, metadata: context.metadata, now: context.now + CLOCK_SHIFT_MS };
  checkTimeUnit(stream.type, reply.effects, () => module.run((runner) => runner.decide(stream.type, stream.state, command, asSent(body, command), later, trims)));
  // A node replays these events on other members, and quarantines the aggregate if the states differ.
  const replayed = module.run((runner) => runner.fold(stream.type, stream.state, reply.events, false));
  if (JSON.stringify(replayed) !== JSON.stringify(reply.state)) {
    throw new ContractError(`the events of \`${command}\` replay to a different state: \`evolve\` is not pure`);
  }
  return { after: { ...stream, sequence: stream.sequence + reply.events.length, state: reply.state }, reply };
}

/**
 * Throws if a timer is in seconds. A test's clock starts in 1970, where the value does not show that. But under a later
 * clock, such a timer moves by a thousandth of the difference.
 * @param {string} type
 * @param {import("./effects.js").Effects} effects
 * @param {() => Reply} decideLater
 */
function checkTimeUnit(type, effects, decideLater) {
  const timeOf = (/** @type {(typeof effects)[number] | undefined} */ it) => (it?.action.timer ?? it?.action.eraseAt)?.at ?? NaN;
  if (!effects.some((it) => timeOf(it) < CLOCK_SHIFT_MS)) return;
  let later;
  try {
    later = decideLater().effects;
  } catch {
    // The test has not asked for that time.
    return;
  }
  const found = effects.find((it, at) => timeOf(later?.[at]) - timeOf(it) === CLOCK_SHIFT_MS / 1000);
  if (found) throw new ContractError(doubtfulTimeMessage(found.action, type));
}

/**
 * @param {LoadedModule} module
 * @param {Stream} stream
 * @param {Circumstances} [circumstances]
 */
export function erase(module, stream, circumstances) {
  const { type, state } = stream;
  if (!module.aggregate(type).isErasable) throw new ContractError(`${type} has no \`erase\`, so it cannot be erased`);
  const reply = module.run((runner) => runner.erase(type, state, contextOf(stream, circumstances)));
  if ("effects" in reply) {
    if (reply.effects.some(({ action }) => action.timer || typeof action.eraseAt?.at === "number")) {
      throw new ContractError("an effect is invalid: an erased aggregate cannot have timers");
    }
    checkEffects(module, type, reply.effects);
  }
  return reply;
}

/**
 * Returns a mutable JSON copy of `body`, which is what a node passes to a module.
 * @param {unknown} body
 * @param {string} name
 * @returns {unknown}
 */
export function asSent(body, name) {
  return JSON.parse(JSON.stringify(sealObject(body, `the body of \`${name}\``)));
}

/**
 * @param {Stream} stream
 * @param {Circumstances} circumstances
 */
function contextOf({ id, sequence }, { now = 0, principal = null, occurredAt = null, metadata } = {}) {
  return { id, sequence, now, principal, occurredAt, metadata: checkedMetadata(metadata) };
}
