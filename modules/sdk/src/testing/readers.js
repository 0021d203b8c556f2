// Helpers for testing views and publications in the given/then style: supply events, then assert on the output.

import assert from "node:assert/strict";

import { ContractError, seal, sealObject } from "../../runtime/json.js";
import { splitAddress } from "../../runtime/rows.js";
import { expectedEvents } from "./answer.js";
import { checkedMetadata } from "./metadata.js";
import { Table, checkLinks } from "./table.js";

/** @typedef {import("./module.js").LoadedModule} LoadedModule */
/** @typedef {import("./module.js").Described} Described */
/** @typedef {import("../../runtime/runner.js").Event} Event */
/** @typedef {import("../../types/testing.js").Recorded} Recorded */
/** @typedef {{type: string, id: string, stored: Event | null, recorded: Recorded}} Entry A null `stored` means an erasure. */
/** @typedef {{type: string, event: Event | null, meta: {id: string, time: number}, state: unknown}} Input What a handler gets. */

/**
 * Converts a state's field to a column value. For a time column, RFC 3339 text becomes epoch milliseconds.
 * @param {Described} column
 * @param {unknown} field
 */
function fieldValue(column, field) {
  const isTimestamp = column.type === "time" && typeof field === "string" && /^\d{4}-\d\d-\d\d[T ].*(Z|[+-]\d\d(:?\d\d)?)$/i.test(field);
  return isTimestamp ? Date.parse(field) : field;
}

/** A view or publication under test, with its events. */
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
    // Check that the aggregate type exists. The events of a misspelt type would otherwise be silently ignored.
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
   * Yields the given events and erasures that this view or publication handles, in the form that its handlers receive.
   * @returns {Generator<Input>}
   */
  *inputs() {
    const { module, reader } = this;
    /** @type {Map<string, {sequence: number, state: unknown}>} */
    const streams = new Map();
    for (const { type, id, stored, recorded } of this.entries) {
      const source = this.#source(type);
      const needsState = source !== undefined && (reader.withState || reader.isOfState);
      const folds = needsState && module.has(type);
      const stream = streams.get(`${type}/${id}`) ?? { sequence: 0, state: folds ? module.initial(type) : null };
      streams.set(`${type}/${id}`, stream);
      const { time = 0, principal = null, occurredAt = null } = recorded;
      // Metadata stays within its module, and an erasure shows none.
      const metadata = stored && module.has(type) ? checkedMetadata(recorded.metadata) : undefined;
      const meta = { id, sequence: ++stream.sequence, time, principal, occurredAt, metadata };
      if (!stored) {
        if (source?.handlesErasure || (source && reader.isScoped)) yield { type, event: null, meta, state: null };
        continue;
      }
      for (const event of module.read(type, stored, meta)) {
        if (folds) stream.state = module.run((runner) => runner.fold(type, stream.state, [event], false));
        if (!source || !(reader.isOfState || source.events.includes(event.type))) continue;
        if (needsState && !folds) stream.state = seal(module.boundary.visible(type, recorded.state), `the \`state\` that is given for ${type}`);
        yield { type, event, meta, state: stream.state };
      }
    }
  }
}

export class ViewTest extends ReaderTest {
  #view;
  /** @type {Map<string, Table>} */
  #private = new Map();

  /**
   * @param {LoadedModule} module
   * @param {Described} view
   * @param {Entry[]} entries
   */
  constructor(module, view, entries = []) {
    super(module, view, entries);
    this.#view = new Table(view, `the view ${view.name}`);
    for (const it of view.tables ?? []) this.#private.set(it.name, Table.private(it, view));
    checkLinks(module, this.#view);
    for (const input of this.inputs()) {
      if (view.isScoped && !input.event) this.#erase(input.meta.id);
      else if (view.isOfState) this.#show(input);
      else this.#apply(input);
    }
  }

  get rows() {
    return this.#view.rows;
  }

  /** @param {string} name */
  table(name) {
    return this.#table(name).rows;
  }

  /** @param {unknown[]} rows */
  thenRows(...rows) {
    assert.deepEqual(this.rows, this.#view.sorted(rows.map((row) => this.#view.complete(sealObject(row, "an expected row")))));
    return this;
  }

  /** @param {string | undefined} name A private table's name. */
  #table(name) {
    const table = name === undefined ? this.#view : this.#private.get(name);
    if (!table) throw new ContractError(`the view ${this.reader.name} has no table \`${name}\``);
    return table;
  }

  /** @param {string} id */
  #erase(id) {
    for (const table of [this.#view, ...this.#private.values()]) table.deleteOwned(id);
  }

  /** @param {Input} input */
  #show({ meta, state }) {
    const { name, key, columns, hasRow } = this.reader;
    const fields = Object(state);
    const row = hasRow
      ? this.module.run((runner) => runner.row(name, state, meta))
      : { ...Object.fromEntries(columns.map((/** @type {Described} */ it) => [it.name, fieldValue(it, fields[it.name])])), [key]: meta.id };
    if (row && row[key] !== meta.id) throw new ContractError(`the column \`${key}\` of the view ${name} must be the aggregate's id`);
    if (row) this.#view.put(row);
    else this.#view.delete(meta.id);
  }

  /**
   * Reruns the handler until all rows that it reads are loaded, like a node.
   * @param {Input} input
   */
  #apply({ type, event, meta }) {
    const { name } = this.reader;
    const events = [{ type, parts: event ? [event] : [], meta }];
    /** @type {[unknown, unknown][]} */
    const known = [];
    for (;;) {
      const { done, needs } = this.module.run((runner) => runner.project(name, events, known, () => true));
      for (const [, address] of needs) {
        const [table, key] = splitAddress(address);
        known.push([address, this.#table(table).get(key)]);
      }
      for (const change of done.flat()) this.#write(change);
      if (needs.length === 0) return;
    }
  }

  /** @param {import("../../runtime/rows.js").Change} change */
  #write({ put, putIn, delete: address }) {
    if (put) return this.#view.put(put);
    if (putIn) return this.#table(putIn[0]).put(putIn[1]);
    const [table, key] = splitAddress(address);
    return this.#table(table).delete(key);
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
