// Runs a named transaction in the test kit's simulated cluster, `world()`.

import { ContractError } from "../../../runtime/json.js";
import { participants, transact } from "../../../runtime/transactions.js";
import { rejected } from "../answer.js";
import { asSent } from "../decide.js";
import { ERASED, nameOf } from "./journal.js";

export const CROSS_PARTITION = "cross-partition";
const MAX_ITEMS = 100;
const TOO_LARGE = { invalid: { pointer: "", detail: `a transaction must have 1 to ${MAX_ITEMS} participants, and at most as many commands` } };

export class Transactions {
  hasOneShard = false;
  #modules;
  #journal;

  /**
   * @param {import("./modules.js").Modules} modules
   * @param {import("./journal.js").Journal} journal
   */
  constructor(modules, journal) {
    this.#modules = modules;
    this.#journal = journal;
  }

  /**
   * @param {string} name
   * @param {unknown} body
   * @param {number} now
   */
  participants(name, body, now) {
    return this.#modules.owner("transactions", name).run((runner) => participants(runner, name, asSent(body, name), now));
  }

  /**
   * @param {string} name
   * @param {unknown} body
   * @param {import("./agenda.js").Cause} cause
   * @param {boolean} trims Whether the body loses its undeclared fields.
   * @param {import("./journal.js").Target} [timerOwner]
   * @returns {import("../answer.js").Reply}
   */
  run(name, body, cause, trims = false, timerOwner = undefined) {
    const part = { kind: "transaction", subject: name };
    if (this.#modules.isAbsent(part)) {
      const { rejection } = this.#modules.answers.deliver(part, { body });
      return rejection === undefined ? { events: [] } : rejected(rejection, rejection);
    }
    const module = this.#modules.owner("transactions", name);
    const invalid = module.bodyMismatch("transactions", name, asSent(body, name));
    if (invalid) return { invalid };
    const named = this.participants(name, body, cause.now);
    if (named.invalid) return { invalid: named.invalid };
    for (const { type } of named.participants) module.boundary.check({ kind: "aggregate", subject: type });
    const streams = named.participants.map((it) => this.#journal.stream(it));
    if (streams.length === 0 || streams.length > MAX_ITEMS) return TOO_LARGE;
    const names = streams.map(nameOf);
    const all = timerOwner ? [timerOwner, ...streams] : streams;
    const partitions = new Set(all.map((it) => (it.id.includes("!") ? it.id.split("!")[0] : nameOf(it))));
    if (partitions.size > 1 && !this.hasOneShard) {
      return rejected(CROSS_PARTITION, `${all.map(nameOf).join(", ")} share no partition: use ids such as \`acme!a-1\`, or call \`.oneShard()\``);
    }
    if (streams.some((it) => this.#journal.isErased(it))) return ERASED;

    const own = this.#journal.causeFor(module, cause);
    const { now, principal, occurredAt, metadata } = own;
    const context = { now, principal, occurredAt, metadata, sequences: streams.map((it) => it.sequence) };
    const states = streams.map((it) => module.boundary.visible(it.type, it.state));
    const reply = module.run((runner) => transact(runner, name, states, asSent(body, name), context, trims), this.#journal.random);
    if (reply.rejection) module.conform(module.described("transactions", name), "rejections", reply.rejection.code, reply.rejection.fields);
    if (!reply.commands) return reply;
    if (reply.commands.length > MAX_ITEMS) return TOO_LARGE;
    for (const sent of reply.commands) {
      if (names.includes(nameOf(sent))) continue;
      throw new ContractError(`the transaction ${name} sends \`${sent.command.name}\` to ${nameOf(sent)}, which is not one of its \`participants\``);
    }
    for (const sent of reply.commands) module.boundary.checkSent(sent);
    return this.#journal.run(reply.commands, own, !module.isCurrent);
  }
}
