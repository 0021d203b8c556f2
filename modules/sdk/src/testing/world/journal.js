// The aggregates of a test `World`, and all of their events in commit order.

import { ContractError } from "../../../runtime/json.js";
import { VALUE_TAKEN } from "../../../runtime/unique.js";
import { rejected } from "../answer.js";
import { partOf } from "../boundary.js";
import { decide, erase } from "../decide.js";
import { ID } from "../effects.js";
import { UniqueValues } from "./unique.js";

/** @typedef {import("../answer.js").Reply} Reply */
/** @typedef {import("../decide.js").Stream} Stream */
/** @typedef {{type: string, id: string}} Target */
/** @typedef {Target & {command: {name: string, body: string}}} Send */
/** @typedef {import("./agenda.js").Cause} Cause */

export const ERASED = rejected("aggregate-erased", "the aggregate is erased");

/** @param {Target} target */
export function nameOf({ type, id }) {
  return `${type}/${id}`;
}

export class Journal {
  /** @type {import("../readers.js").Entry[]} */
  entries = [];
  /** @type {import("../../../types/testing.js").FixedRandom} */
  random = {};
  unique = new UniqueValues();
  /** @type {Map<string, Stream>} */
  #streams = new Map();
  /** @type {Set<string>} */
  #erased = new Set();
  #modules;
  #agenda;

  /**
   * @param {import("./modules.js").Modules} modules
   * @param {import("./agenda.js").Agenda} agenda It gets the effects of each commit.
   */
  constructor(modules, agenda) {
    this.#modules = modules;
    this.#agenda = agenda;
  }

  /**
   * @param {Target} target
   * @returns {Stream}
   */
  stream({ type, id }) {
    if (typeof id !== "string" || !ID.test(id)) throw new ContractError(`${JSON.stringify(id)} is not a valid id`);
    const initial = () => (this.#modules.isAbsent({ kind: "aggregate", subject: type }) ? undefined : this.#module(type).initial(type));
    return this.#streams.get(nameOf({ type, id })) ?? { type, id, sequence: 0, state: initial() };
  }

  /** @param {Target} target */
  isErased(target) {
    return this.#erased.has(nameOf(this.stream(target)));
  }

  /**
   * What a module gets of a cause. An effect takes metadata only to its own module.
   * @param {import("../module.js").LoadedModule} module
   * @param {Cause} cause
   * @returns {Cause}
   */
  causeFor(module, cause) {
    return cause.source && this.#module(cause.source.type) !== module ? { ...cause, metadata: undefined } : cause;
  }

  /**
   * Decides commands in order, and commits all of them or none.
   * @param {Send[]} commands
   * @param {Cause} cause
   * @param {boolean} trims Whether the bodies lose their undeclared fields.
   * @returns {Reply}
   */
  run(commands, cause, trims = false) {
    /** @type {{after: Stream, reply: Reply}[]} */
    const decisions = [];
    for (const sent of commands) {
      if (this.isErased(sent)) return ERASED;
      if (this.#modules.isAbsent(partOf(sent))) {
        const { rejection } = this.#modules.answers.deliver(partOf(sent), { id: sent.id, body: JSON.parse(sent.command.body) });
        if (rejection === undefined) continue;
        return rejected(rejection, rejection);
      }
      const before = decisions.findLast(({ after }) => nameOf(after) === nameOf(sent))?.after ?? this.stream(sent);
      const module = this.#module(sent.type);
      const decision = decide(module, before, sent.command.name, JSON.parse(sent.command.body), { ...this.causeFor(module, cause), ...this.random }, trims);
      if (!decision.reply.events) return decision.reply;
      decisions.push(decision);
    }
    const unique = this.unique.take(decisions);
    if (unique !== undefined) return rejected(VALUE_TAKEN, `this value of \`${unique}\` is taken`, { unique });
    for (const { after, reply } of decisions) this.#commit(after, reply, this.causeFor(this.#module(after.type), cause));
    return { events: decisions.flatMap(({ reply }) => reply.events) };
  }

  /**
   * @param {Target} target
   * @param {Cause} cause
   * @returns {Reply}
   */
  erase(target, cause) {
    if (this.isErased(target)) return { events: [] };
    const [module, stream] = [this.#module(target.type), this.stream(target)];
    if (stream.sequence === 0) return rejected("aggregate-not-found", "the aggregate has no events");
    const own = this.causeFor(module, cause);
    const reply = module.aggregate(target.type).isErasable ? erase(module, stream, own) : { refusal: "the type has no `erase`" };
    if ("refusal" in reply) return rejected("erasure-refused", reply.refusal);
    this.#streams.delete(nameOf(target));
    this.#erased.add(nameOf(target));
    this.unique.release(target);
    this.#record(stream, null, own);
    this.#agenda.cancelTimers(target);
    this.#agenda.add(target, reply.effects, own);
    return { events: [] };
  }

  /**
   * Records what an absent owner has stored.
   * @param {Target} target
   * @param {import("../answer.js").Event | null} stored Null for an erasure.
   * @param {unknown} state The state after it, if it changes.
   * @param {Cause} cause
   */
  feed(target, stored, state, cause) {
    const before = this.stream(target);
    const after = { ...before, sequence: before.sequence + 1, state: state ?? before.state };
    this.#streams.set(nameOf(target), after);
    if (!stored) this.#erased.add(nameOf(target));
    this.#record(after, stored, cause);
  }

  /**
   * @param {Stream} after
   * @param {Reply} reply
   * @param {Cause} cause
   */
  #commit(after, { events, effects }, cause) {
    // Other modules' views and publications need the state after each event.
    let { state } = this.stream(after);
    for (const event of events) {
      state = event === events.at(-1) ? after.state : this.#module(after.type).run((runner) => runner.fold(after.type, state, [event], false));
      this.#record({ ...after, state }, event, cause);
    }
    this.#streams.set(nameOf(after), after);
    this.#agenda.add(after, effects, cause);
  }

  /**
   * @param {Stream} stream
   * @param {import("../answer.js").Event | null} stored
   * @param {Cause} cause
   */
  #record({ type, id, state }, stored, { now, principal, occurredAt, metadata }) {
    this.entries.push({ type, id, stored, recorded: { time: now, principal, occurredAt, metadata, state } });
  }

  /** @param {string} type */
  #module(type) {
    return this.#modules.owner("aggregates", type);
  }
}
