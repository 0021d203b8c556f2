// Delivers an effect to its target, then sends the `done` or `rejected` reply to the aggregate that produced it.

import { ContractError } from "../../../runtime/json.js";
import { transactionIn } from "../../../runtime/sends.js";
import { violation } from "../json-schema.js";
import { ERASED, nameOf } from "./journal.js";
import { CROSS_PARTITION } from "./transactions.js";

/** @typedef {import("./agenda.js").Cause} Cause */
/** @typedef {import("./agenda.js").Pending} Pending */
/** @typedef {{output?: unknown, rejection?: string}} Delivered */

export class Dispatcher {
  /**
   * The effects that a node would list as rejected.
   * @type {{source: string, command: string, rejection: string}[]}
   */
  rejected = [];
  /**
   * The owner of each claimed value.
   * @type {Map<string, string>}
   */
  #claims = new Map();
  #modules;
  #journal;
  #endpoints;
  #transactions;

  /**
   * @param {import("./modules.js").Modules} modules
   * @param {import("./journal.js").Journal} journal
   * @param {import("./endpoints.js").Endpoints} endpoints
   * @param {import("./transactions.js").Transactions} transactions
   */
  constructor(modules, journal, endpoints, transactions) {
    this.#modules = modules;
    this.#journal = journal;
    this.#endpoints = endpoints;
    this.#transactions = transactions;
  }

  /**
   * @param {Pending} pending
   * @param {number} now
   */
  deliver(pending, now) {
    const { source, action, principal, metadata, depth, due } = pending;
    const cause = { now, principal, occurredAt: action.timer?.cron ? (due ?? null) : null, metadata, source, depth, due };
    const { output, rejection } = this.#apply(pending, cause);
    const [{ done, rejected }] = Object.values(action);
    const reply = rejection === undefined ? done : rejected;
    if (rejection !== undefined && !rejected) this.#list(pending, rejection);
    if (!reply?.command) return;
    const body = { ...JSON.parse(reply.command.body), ...(reply.field && { [reply.field]: rejection ?? output }) };
    this.#send({ ...source, command: { name: reply.command.name, body: JSON.stringify(body) } }, cause);
  }

  /**
   * As on a node, timers and erasures are not listed, nor an effect whose source and target are both erased.
   * @param {Pending} pending
   * @param {string} rejection
   */
  #list({ source, action: { send, transaction, call, claim } }, rejection) {
    const command = claim ? "Claim" : ((send ?? transaction)?.command ?? call)?.name;
    const isNormal = rejection === ERASED.rejection?.code && this.#journal.isErased(source);
    if (command !== undefined && !isNormal) this.rejected.push({ source: nameOf(source), command, rejection });
  }

  /**
   * @param {Pending} pending
   * @param {Cause} cause
   * @returns {Delivered}
   */
  #apply({ source, action: { send, timer, call, erase, eraseAt, claim, release, transaction } }, cause) {
    const { command } = transaction ?? timer ?? {};
    const name = transactionIn(command);
    if (name !== undefined) return outcomeOf(name, this.#transactions.run(name, JSON.parse(command.body), cause, true, timer && source));
    if (send || timer) return this.#send(send ?? { ...source, command }, cause);
    const part = call ? { kind: "call", subject: call.name } : { kind: "erase", subject: erase?.type };
    if (this.#modules.isAbsent(part)) return this.#modules.answers.deliver(part, call ? { body: JSON.parse(call.body) } : { id: erase.id, body: {} });
    if (call) return this.#endpoints.call(call.name, call.body, cause.now);
    if (erase || eraseAt) return { rejection: this.#journal.erase(erase ?? source, cause).rejection?.code };
    const { namespace, value } = claim ?? release;
    const [key, owner] = [JSON.stringify([namespace, value]), nameOf(source)];
    if ((this.#claims.get(key) ?? owner) !== owner) return { rejection: "value-taken" };
    if (claim) this.#claims.set(key, owner);
    else this.#claims.delete(key);
    return {};
  }

  /**
   * @param {import("./journal.js").Send} sent
   * @param {Cause} cause
   * @returns {Delivered}
   */
  #send(sent, cause) {
    const { invalid, rejection } = this.#journal.run([sent], cause, true);
    if (invalid) throw new ContractError(`an effect cannot be delivered: \`${sent.command.name}\` for ${nameOf(sent)} ${violation(invalid)}`);
    return { rejection: rejection?.code };
  }
}

/**
 * @param {string} transaction
 * @param {import("../answer.js").Reply} reply
 * @returns {Delivered}
 */
function outcomeOf(transaction, { invalid, rejection }) {
  if (invalid) throw new ContractError(`an effect cannot be delivered: the transaction \`${transaction}\` ${violation(invalid)}`);
  if (rejection?.code === CROSS_PARTITION) throw new ContractError(`an effect is invalid: the transaction \`${transaction}\`: ${rejection.detail}`);
  return { rejection: rejection?.code };
}
