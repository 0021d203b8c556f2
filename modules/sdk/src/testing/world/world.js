// Runs modules in memory, with a clock that only the test advances. `World` is documented in `types/world.d.ts`.

import { ContractError, kindOf, seal, sealObject } from "../../../runtime/json.js";
import { Answer } from "../answer.js";
import { pathOf } from "../boundary.js";
import { asSent } from "../decide.js";
import { checkedMetadata } from "../metadata.js";
import { PublicationTest, ViewTest } from "../readers.js";
import { Agenda } from "./agenda.js";
import { Dispatcher } from "./dispatcher.js";
import { Endpoints } from "./endpoints.js";
import { Inboxes } from "./inboxes.js";
import { Journal } from "./journal.js";
import { Modules } from "./modules.js";
import { Transactions } from "./transactions.js";

/** @typedef {import("../../../types/world.js").Sender} Sender */
/** @typedef {import("../../../types/world.js").Time} Time */
/** @typedef {import("../boundary.js").Item} Item */

/** Stands for a private event, by which an absent owner has changed a state. */
const PRIVATE_EVENT = { type: "", data: {} };

export class World {
  #agenda = new Agenda();
  #modules;
  #journal;
  #endpoints;
  #inboxes;
  #dispatcher;
  #transactions;
  #isRunning = false;
  /** @type {Answer | undefined} */
  #last;

  /** @param {Record<string, any>[]} definitions */
  constructor(definitions) {
    this.#modules = new Modules(definitions);
    this.#journal = new Journal(this.#modules, this.#agenda);
    this.#endpoints = new Endpoints(this.#modules);
    this.#transactions = new Transactions(this.#modules, this.#journal);
    this.#inboxes = new Inboxes(this.#modules, this.#journal, this.#transactions);
    this.#dispatcher = new Dispatcher(this.#modules, this.#journal, this.#endpoints, this.#transactions);
  }

  get now() {
    return this.#agenda.now;
  }

  /** @param {Time} time */
  at(time) {
    this.#agenda.now = millisecondsOf(time);
    return this;
  }

  /** @param {number} milliseconds */
  advance(milliseconds) {
    if (!Number.isInteger(milliseconds)) throw new ContractError(`\`advance\` takes whole milliseconds, but got ${milliseconds}`);
    return this.advanceTo(this.now + milliseconds);
  }

  /** @param {Time} time */
  advanceTo(time) {
    this.#last?.checkExpected();
    const end = millisecondsOf(time);
    if (end < this.now) throw new ContractError(`the clock cannot go back from ${new Date(this.now).toISOString()}`);
    if (this.#isRunning) throw new ContractError("an endpoint cannot advance the clock");
    this.#isRunning = true;
    try {
      for (const pending of this.#agenda.until(end)) this.#dispatcher.deliver(pending, this.now);
    } finally {
      this.#isRunning = false;
    }
    return this;
  }

  /** @param {import("../../../types/testing.js").FixedRandom} fixed */
  random({ uuid, randomHex }) {
    this.#journal.random = { uuid, randomHex };
    return this;
  }

  oneShard() {
    this.#transactions.hasOneShard = true;
    return this;
  }

  /**
   * @param {string} name
   * @param {import("./endpoints.js").Handler} handler
   */
  endpoint(name, handler) {
    this.#endpoints.get(name).handler = handler;
    return this;
  }

  /** @param {string} endpoint */
  requests(endpoint) {
    this.#last?.checkExpected();
    return [...this.#endpoints.get(endpoint).requests];
  }

  /**
   * @param {Item} imported
   * @param {import("./answers.js").Handler} handler
   */
  answer(imported, handler = () => undefined) {
    this.#modules.answers.get(this.#absent(imported)).handler = handler;
    return this;
  }

  /** @param {Item} imported */
  sent(imported) {
    this.#last?.checkExpected();
    return [...this.#modules.answers.get(this.#absent(imported)).requests];
  }

  /**
   * @param {Item} imported
   * @param {string} id
   * @param {unknown} value
   */
  feed(imported, id, value) {
    const { kind, member = "" } = imported;
    if (kind === "state") return this.#feed(imported, id, PRIVATE_EVENT, seal(value, "the state"));
    if (kind !== "event") throw new ContractError("`feed` takes an event or a state of a contract");
    return this.#feed(imported, id, { type: member, data: sealObject(value, `the event \`${member}\``) }, undefined);
  }

  /**
   * @param {Item} imported
   * @param {string} id
   */
  feedErasure(imported, id) {
    return this.#feed(imported, id, null, undefined);
  }

  /**
   * @param {Item} imported
   * @param {string} id
   * @param {import("../answer.js").Event | null} stored
   * @param {unknown} state
   */
  #feed(imported, id, stored, state) {
    const cause = { now: this.now, principal: null, occurredAt: null, depth: 0 };
    this.#read().feed({ type: this.#absent(imported).subject, id }, stored, state, cause);
    return this;
  }

  /** @param {Item} imported */
  #absent(imported) {
    if (this.#modules.isAbsent(imported)) return imported;
    throw new ContractError(`a test cannot stand in for the owner of \`${pathOf(imported)}\`: it is in the world, or no module imports from it`);
  }

  rejectedEffects() {
    this.#last?.checkExpected();
    return [...this.#dispatcher.rejected];
  }

  /**
   * @param {string} type
   * @param {string} id
   * @param {string} name
   * @param {unknown} [body]
   * @param {Sender} sender
   */
  send(type, id, name, body, sender = {}) {
    const module = this.#modules.owner("aggregates", type);
    if (module.part(module.aggregate(type), "commands", name).isInternal) {
      throw new ContractError(`\`${name}\` of ${type} is internal, so no client can send it`);
    }
    const command = { name, body: JSON.stringify(asSent(body, name)) };
    return this.#request(`\`${name}\` for ${type}/${id}`, sender, (cause) => this.#journal.run([{ type, id, command }], cause));
  }

  /**
   * @param {string} name
   * @param {unknown} [body]
   * @param {Sender} sender
   */
  transact(name, body, sender = {}) {
    return this.#request(`the transaction ${name}`, sender, (cause) => this.#transactions.run(name, body, cause));
  }

  /**
   * @param {string} inbox
   * @param {unknown} body
   * @param {Record<string, string>} headers
   * @param {Sender} sender
   */
  receive(inbox, body, headers = {}, { principal = `inbox:${inbox}` } = {}) {
    return this.#request(`the event for the inbox ${inbox}`, { principal }, (cause) => this.#inboxes.receive(inbox, body, headers, cause));
  }

  /**
   * @param {string} inbox
   * @param {import("./records.js").TestRecord} record
   */
  consume(inbox, record) {
    return this.#request(`the record for the inbox ${inbox}`, { principal: `inbox:${inbox}` }, (cause) => this.#inboxes.consume(inbox, record, cause));
  }

  /**
   * @param {string} type
   * @param {string} id
   * @param {Sender} sender
   */
  erase(type, id, sender = {}) {
    return this.#request(`the erasure of ${type}/${id}`, sender, (cause) => this.#journal.erase({ type, id }, cause));
  }

  /**
   * @param {string} type
   * @param {string} id
   */
  state(type, id) {
    return this.#read().stream({ type, id }).state;
  }

  /**
   * @param {string} type
   * @param {string} id
   * @param {import("../../../types/testing.js").Identity} [caller]
   */
  presented(type, id, caller) {
    return this.#modules.owner("aggregates", type).present(this.#read().stream({ type, id }), caller);
  }

  /**
   * @param {string} type
   * @param {string} id
   */
  events(type, id) {
    return this.isErased(type, id) ? [] : this.#journal.entries.filter((it) => it.type === type && it.id === id).map((it) => it.stored);
  }

  /**
   * @param {string} type
   * @param {string} id
   */
  isErased(type, id) {
    return this.#read().isErased({ type, id });
  }

  /**
   * @param {string} type
   * @param {string} name
   * @param {string} value
   */
  holder(type, name, value) {
    /** @type {{name: string}[]} */
    const functions = this.#modules.described("aggregates", type).unique ?? [];
    if (!functions.some((it) => it.name === name)) throw new ContractError(`${type} has no unique function \`${name}\``);
    if (typeof value !== "string") throw new ContractError(`a unique value is a string, but got ${kindOf(value)}`);
    return this.#read().unique.holder(type, name, value);
  }

  /** @param {string} name */
  view(name) {
    return new ViewTest(this.#modules.owner("views", name), this.#modules.described("views", name), this.#read().entries);
  }

  /** @param {string} name */
  publication(name) {
    return new PublicationTest(this.#modules.owner("publications", name), this.#modules.described("publications", name), this.#read().entries);
  }

  #read() {
    this.#last?.checkExpected();
    return this.#journal;
  }

  /**
   * @param {string} subject
   * @param {Sender} sender
   * @param {(cause: import("./agenda.js").Cause) => import("../answer.js").Reply} handle
   */
  #request(subject, { principal = null, occurredAt = null, metadata }, handle) {
    this.#last?.checkExpected();
    const reply = handle({ now: this.now, principal, occurredAt, metadata: checkedMetadata(metadata), depth: 0 });
    // Deliver the request's effects, unless an endpoint handler sent it: then `advanceTo` is already running, and will
    // deliver them.
    if (!this.#isRunning) this.advance(0);
    this.#last?.checkExpected();
    return (this.#last = new Answer(subject, reply));
  }
}

/** @param {Time} time */
function millisecondsOf(time) {
  // A string with a time of day needs a UTC offset, or its meaning would depend on the machine's time zone.
  const isUnambiguous = typeof time !== "string" || /^\d{4}-\d\d-\d\d(T.*(Z|[+-]\d\d:\d\d))?$/.test(time);
  const milliseconds = new Date(time).getTime();
  if (isUnambiguous && !Number.isNaN(milliseconds)) return milliseconds;
  throw new ContractError(`${time} is not a time: pass epoch milliseconds, a Date, or a string such as 2030-01-01T08:00:00Z`);
}
