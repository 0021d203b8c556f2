// given/then for views and publications.

import assert from "node:assert/strict";

import { ContractError, seal, sealObject } from "../../runtime/json.js";
import { MAX_ROWS_READ } from "../../runtime/runner.js";
import { expectedEvents } from "./aggregate.js";

/** @typedef {import("./module.js").LoadedModule} LoadedModule */
/** @typedef {import("./module.js").Described} Described */
/** @typedef {import("../../runtime/runner.js").Event} Event */
/** @typedef {import("../../types/testing.js").Recorded} Recorded */
/** @typedef {{type: string, id: string, stored: Event | null, recorded: Recorded}} Entry No event stands for an erasure. */
/** @typedef {{type: string, event: Event | null, meta: object, state: unknown}} Input What a handler gets. */

/** @type {Record<string, (value: unknown) => boolean>} */
const HOLDS = {
  text: (value) => typeof value === "string",
  integer: Number.isInteger,
  float: (value) => typeof value === "number",
  boolean: (value) => typeof value === "boolean",
  time: Number.isInteger,
  list: (value) => Array.isArray(value) && value.every((item) => typeof item === "string"),
  json: () => true,
};

/** A reader and the events that it has been given. */
class ReaderTest {
  /**
   * @param {LoadedModule} module
   * @param {Described} reader
   * @param {Entry[]} entries
   */
  constructor(module, reader, entries) {
    this.module = module;
    this.reader = reader;
    this.entries = entries;
  }

  /**
   * @param {string} type
   * @param {string} id
   * @param {Event[]} events
   * @param {Recorded} recorded
   */
  given(type, id, events, recorded = {}) {
    return this.#with(type, events.map((stored) => ({ type, id, stored, recorded })));
  }

  /**
   * @param {string} type
   * @param {string} id
   * @param {Recorded} recorded
   */
  givenErased(type, id, recorded = {}) {
    return this.#with(type, [{ type, id, stored: null, recorded }]);
  }

  /**
   * @param {string} type
   * @param {Entry[]} entries
   * @returns {this}
   */
  #with(type, entries) {
    // A misspelt type would leave the reader empty.
    if (!this.#source(type)) this.module.aggregate(type);
    return Reflect.construct(this.constructor, [this.module, this.reader, [...this.entries, ...entries]]);
  }

  /**
   * @param {string} type
   * @returns {Described | undefined}
   */
  #source(type) {
    return this.reader.sources.find((/** @type {Described} */ it) => it.name === type);
  }

  /**
   * The entries for which the reader has a handler.
   * @returns {Generator<Input>}
   */
  *inputs() {
    const { module, reader } = this;
    /** @type {Map<string, {sequence: number, state: unknown}>} */
    const streams = new Map();
    for (const { type, id, stored, recorded } of this.entries) {
      const folds = reader.withState && module.has(type);
      const stream = streams.get(`${type}/${id}`) ?? { sequence: 0, state: folds ? module.initial(type) : null };
      streams.set(`${type}/${id}`, stream);
      const { time = 0, principal = null, occurredAt = null } = recorded;
      const meta = { id, sequence: ++stream.sequence, time, principal, occurredAt };
      if (!stored) {
        if (this.#source(type)?.handlesErasure) yield { type, event: null, meta, state: null };
        continue;
      }
      for (const event of module.read(type, stored)) {
        if (folds) stream.state = module.run((runner) => runner.fold(type, stream.state, [event], false));
        if (!this.#source(type)?.events.includes(event.type)) continue;
        if (reader.withState && !folds) stream.state = seal(recorded.state, `the \`state\` that is given for ${type}`);
        yield { type, event, meta, state: stream.state };
      }
    }
  }
}

export class ViewTest extends ReaderTest {
  /** @type {Map<unknown, Record<string, any>>} */
  #rows = new Map();

  /**
   * @param {LoadedModule} module
   * @param {Described} view
   * @param {Entry[]} entries
   */
  constructor(module, view, entries = []) {
    super(module, view, entries);
    for (const name of [view.key, ...view.indexes.flat()]) this.#column(name);
    for (const input of this.inputs()) this.#apply(input);
  }

  get rows() {
    return this.#sorted([...this.#rows.values()]);
  }

  /** @param {unknown[]} rows */
  thenRows(...rows) {
    assert.deepEqual(this.rows, this.#sorted(rows.map((row) => this.#complete(sealObject(row, "an expected row")))));
    return this;
  }

  /**
   * As in a node, a handler runs again for each row that it reads.
   * @param {Input} input
   */
  #apply({ type, event, meta }) {
    const { name, key } = this.reader;
    /** @type {[unknown, unknown][]} */
    const known = [];
    while (known.length <= MAX_ROWS_READ) {
      const reply = this.module.run((runner) => runner.project(name, type, event, meta, known));
      if ("needs" in reply) {
        known.push([reply.needs, this.#rows.get(this.#checked(key, reply.needs)) ?? null]);
        continue;
      }
      for (const change of reply.changes) {
        if (change.put) this.#rows.set(change.put[key], this.#complete(change.put));
        else this.#rows.delete(this.#checked(key, change.delete));
      }
      return;
    }
    throw new ContractError(`a handler of the view ${name} reads more than ${MAX_ROWS_READ} rows for one event`);
  }

  /** @param {Record<string, any>} row */
  #complete(row) {
    /** @type {string[]} */
    const names = [...this.reader.columns.map((/** @type {Described} */ it) => it.name), ...Object.keys(row)];
    return Object.fromEntries(names.map((name) => [name, this.#checked(name, row[name] ?? null)]));
  }

  /**
   * @param {string} name
   * @param {unknown} value
   */
  #checked(name, value) {
    const { type, isNullable } = this.#column(name);
    if (value === null ? isNullable : HOLDS[type]?.(value)) return value;
    const found = value === null ? "is not nullable" : `has the type ${type}, and cannot hold ${JSON.stringify(value)}`;
    throw new ContractError(`the column \`${name}\` of the view ${this.reader.name} ${found}`);
  }

  /**
   * @param {string} name
   * @returns {Described}
   */
  #column(name) {
    const column = this.reader.columns.find((/** @type {Described} */ it) => it.name === name);
    if (!column) throw new ContractError(`the view ${this.reader.name} has no column \`${name}\``);
    return column;
  }

  /** @param {Record<string, any>[]} rows */
  #sorted(rows) {
    const { key } = this.reader;
    return rows.toSorted((a, b) => Number(a[key] > b[key]) - Number(a[key] < b[key]));
  }
}

export class PublicationTest extends ReaderTest {
  /** @type {Event[]} */
  events = [];

  /**
   * @param {LoadedModule} module
   * @param {Described} publication
   * @param {Entry[]} entries
   */
  constructor(module, publication, entries = []) {
    super(module, publication, entries);
    for (const { type, event, meta, state } of this.inputs()) {
      const published = module.run((runner) => runner.publish(publication.name, type, event, meta, state));
      if (!published) continue;
      module.conform(publication, "events", published.type, published.data);
      this.events.push(published);
    }
  }

  /** @param {Event[]} events */
  thenPublished(...events) {
    assert.deepEqual(this.events, expectedEvents(events));
    return this;
  }
}
