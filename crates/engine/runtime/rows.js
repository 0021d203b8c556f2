// Gives a view's event handlers access to its rows during one call into the JavaScript engine.
//
// After `put`, reading a row gives the same value as loading it from the store would. Results therefore do not depend
// on how events are batched. With `api: 1` the store sorts object keys, and only the handler that wrote a row sees
// their original order.
//
// A row's *address* is its key, or `[table, key]` if the row is in one of the view's private tables.

import { ContractError, kindOf, native, seal, sealObject } from "./json.js";

/** @typedef {Record<string, any>} Row */
/** @typedef {{put?: Row, putIn?: [string, Row], delete?: unknown}} Change Exactly one key is set. `delete` is an address. */

/**
 * The limit, per event, on `get` and `getMany` calls that read a row which the handler has not read before. Each such
 * call may make the handler run again.
 */
const MAX_READS = 250;
/** The most rows read per event. */
const MAX_ROWS_READ = 1000;
/** Aborts a handler that reads a row not yet loaded. */
const ROW_NEEDED = new Error("the row has yet to be loaded; the handler will run again");

/**
 * @param {Record<string, any>} view
 * @returns {string[]}
 */
function nullableColumns(view) {
  return Object.keys(view.columns).filter((column) => view.columns[column].nullable);
}

/**
 * A checked copy of a row, in which a nullable column that was left out is null.
 * @param {unknown} given
 * @param {string[]} nullable
 * @param {number} api
 * @returns {Row}
 */
export function storedRow(given, nullable, api) {
  return completeRow(sealObject(given, "a row"), nullable, api === 1);
}

/**
 * @param {Row} sealed
 * @param {string[]} nullable
 * @param {boolean} sorts
 * @returns {Row}
 */
function completeRow(sealed, nullable, sorts) {
  const row = copyRow(sealed, null, sorts);
  for (let at = 0; at < nullable.length; at++) row[/** @type {string} */ (nullable[at])] ??= null;
  return row;
}

/**
 * @param {Row} row
 * @param {string[] | null} columns `null` for all its columns.
 * @param {boolean} sorts
 * @returns {Row}
 */
function copyRow(row, columns, sorts) {
  return native.copyRow?.(row, columns, sorts) ?? copyKeys(row, columns ?? Object.keys(row), sorts);
}

/**
 * @param {any} value
 * @param {boolean} sorts
 * @returns {any}
 */
function storedCopy(value, sorts) {
  if (typeof value !== "object" || value === null) return value;
  if (Array.isArray(value)) return value.map((item) => storedCopy(item, sorts));
  const keys = Object.keys(value);
  return copyKeys(value, sorts ? keys.sort((a, b) => (utf8Rank(a) < utf8Rank(b) ? -1 : 1)) : keys, sorts);
}

/**
 * @param {Row} object
 * @param {string[]} keys
 * @param {boolean} sorts
 */
function copyKeys(object, keys, sorts) {
  return Object.fromEntries(keys.map((key) => [key, storedCopy(object[key], sorts)]));
}

/**
 * Returns a sort key that orders strings by their UTF-8 bytes. Unlike in UTF-16 order, surrogate pairs come last.
 * @param {string} key
 */
function utf8Rank(key) {
  return key.replace(/[\ud800-\uffff]/g, (unit) => (unit < "\ue000" ? "\uffff" : "\ue000") + unit);
}

/**
 * @param {unknown} address
 * @returns {[string | undefined, unknown]} The private table, if any, and the key.
 */
export function splitAddress(address) {
  return Array.isArray(address) ? [address[0], address[1]] : [undefined, address];
}

/** @type {WeakMap<object, {columns: string[], nullable: string[]}>} */
const layouts = new WeakMap();

/** @param {Record<string, any>} table */
export function layoutOf(table) {
  let layout = layouts.get(table);
  if (!layout) layouts.set(table, (layout = { columns: Object.keys(table.columns).sort(), nullable: nullableColumns(table) }));
  return layout;
}

export class Tables {
  /**
   * The current event's changes.
   * @type {Change[]}
   */
  changes = [];
  /**
   * The addresses of the rows to load before the handler runs again. Set by the event's first cache miss.
   * @type {unknown[] | null}
   */
  missing = null;
  /**
   * The current event's undo log: table cache, key, previous row.
   * @type {[Map<unknown, any>, unknown, unknown][]}
   */
  #before = [];
  /** @type {Set<unknown>} */
  #rowsRead = new Set();
  #reads = 0;
  /**
   * For each row that the running handler has put, maps the copy with sorted keys to the original.
   * @type {Map<Row, Row>}
   */
  #unsorted = new Map();
  #id = "";
  #isScoped;
  #sorts;

  /**
   * @param {Record<string, any>} view
   * @param {number} api
   */
  constructor(view, api) {
    this.#isScoped = view.scope !== undefined || view.onDemand === true;
    this.#sorts = api === 1;
  }

  /**
   * Builds the `rows` argument for handlers, which may destructure it. The result is not stored on `this`, because
   * that reference cycle would keep all rows in memory until the next garbage collection.
   * @param {Record<string, any>} view
   * @param {[unknown, unknown][]} known The rows loaded so far, as `[address, row]`. `row` is `null` if the store has
   *   no row at that address.
   */
  open(view, known) {
    /** @type {Map<string, object>} */
    const tables = new Map();
    for (const name in view.tables) tables.set(name, Object.freeze(this.#open(name, view.tables[name], known)));
    /** @param {string} name */
    const table = (name) => {
      if (!tables.has(name)) throw new ContractError(`\`${name}\` is not declared in \`tables\``);
      return tables.get(name);
    };
    return Object.freeze({ ...this.#open(undefined, view, known), table });
  }

  /**
   * @param {string | undefined} name A private table's name.
   * @param {Record<string, any>} table
   * @param {[unknown, unknown][]} known
   */
  #open(name, table, known) {
    /** @type {Map<unknown, any>} */
    const cache = new Map();
    for (const { 0: address, 1: row } of known) {
      if (Array.isArray(address)) {
        if (address[0] === name) cache.set(address[1], row);
      } else if (name === undefined) cache.set(address, row);
    }
    const { columns, nullable } = layoutOf(table);
    const addressOf = (/** @type {unknown} */ key) => (name === undefined ? key : [name, key]);
    const identify = (/** @type {unknown} */ key) => (name === undefined ? this.#checked(key) : `${name}\0${this.#checked(key)}`);
    /** @param {Row | null} row The handler gets a copy, which it may mutate. */
    const copy = (row) => {
      if (row === null) return null;
      const unsorted = this.#sorts && this.#unsorted.get(row);
      return unsorted ? completeRow(unsorted, nullable, false) : copyRow(row, columns, this.#sorts);
    };
    /** @param {unknown} keys */
    const getMany = (keys) => {
      if (!Array.isArray(keys)) throw new ContractError(`\`getMany\` takes an array of keys, but got ${kindOf(keys)}`);
      if (keys.length > MAX_ROWS_READ) throw new ContractError(`\`getMany\` takes at most ${MAX_ROWS_READ} keys, but got ${keys.length}`);
      const before = this.#rowsRead.size;
      for (const row of Array.from(keys, identify)) this.#rowsRead.add(row);
      this.#countRead(before);
      const missing = keys.filter((key) => cache.get(key) === undefined);
      if (missing.length === 0) return keys.map((key) => copy(cache.get(key)));
      this.missing ??= Array.from(new Set(missing), addressOf);
      throw ROW_NEEDED;
    };
    return {
      /** @param {unknown} key */
      get: (key) => {
        const before = this.#rowsRead.size;
        this.#rowsRead.add(identify(key));
        this.#countRead(before);
        const row = cache.get(key);
        if (row !== undefined) return copy(row);
        this.missing ??= [addressOf(key)];
        throw ROW_NEEDED;
      },
      getMany,
      /** @param {unknown} given */
      put: (given) => {
        const sealed = sealObject(given, "a row");
        const row = completeRow(sealed, nullable, this.#sorts);
        if (this.#sorts) this.#unsorted.set(row, sealed);
        this.#set(cache, row[table.key], row);
        this.changes.push(name === undefined ? { put: row } : { putIn: [name, row] });
      },
      /** @param {unknown} key */
      delete: (key) => {
        this.#set(cache, key, null);
        this.changes.push({ delete: addressOf(key) });
      },
    };
  }

  /** @param {string} id The id of the aggregate whose event is about to be handled. */
  begin(id) {
    this.#id = id;
    this.changes = [];
    this.missing = null;
    this.#before.length = this.#reads = 0;
    this.#rowsRead.clear();
  }

  /** Call after each handler. Throws again if it exceeded a read limit or needs a row, in case it caught that error. */
  endHandler() {
    this.#checkLimits();
    if (this.missing) throw ROW_NEEDED;
    this.#reads = 0;
    this.#rowsRead.clear();
    if (this.#sorts) this.#unsorted.clear();
  }

  /** @param {number} before The number of rows that the handler had read before this `get` or `getMany` call. */
  #countRead(before) {
    if (this.#rowsRead.size > before) this.#reads++;
    this.#checkLimits();
  }

  #checkLimits() {
    if (this.#reads <= MAX_READS && this.#rowsRead.size <= MAX_ROWS_READ) return;
    this.missing = null;
    if (this.#reads <= MAX_READS) throw new ContractError(`it reads more than ${MAX_ROWS_READ} rows for one event`);
    throw new ContractError(`it reads more than ${MAX_READS} rows for one event in separate calls; one \`getMany\` can read ${MAX_ROWS_READ}`);
  }

  /** Reverts the current event's changes to the cached rows. */
  undo() {
    for (const [cache, key, row] of this.#before.toReversed()) cache.set(key, row);
  }

  /**
   * @param {Map<unknown, any>} cache
   * @param {unknown} key
   * @param {Row | null} row
   */
  #set(cache, key, row) {
    this.#before.push([cache, this.#checked(key), cache.get(key)]);
    cache.set(key, row);
  }

  /** @param {unknown} key */
  #checked(key) {
    if (typeof key === "object" || key === undefined) throw new ContractError(`the key of a row cannot be ${kindOf(key)}`);
    const id = this.#id;
    if (this.#isScoped && key !== id && !(typeof key === "string" && key.startsWith(`${id}/`))) {
      throw new ContractError(`the key \`${String(key)}\` does not belong to this aggregate: a per-aggregate view must use \`${id}\`, or a key that starts with \`${id}/\``);
    }
    return typeof key === "string" && key.isWellFormed() ? key : seal(key, "the key of a row");
  }
}
