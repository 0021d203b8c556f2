// The rows of a view, as its handlers see them during one call.
//
// A row that was put reads back as it would from the store, so that no result depends on how events are batched.

import { ContractError, kindOf, seal, sealObject } from "./json.js";

/** @typedef {Record<string, any>} Row */
/** @typedef {{put: Row, delete?: undefined} | {put?: undefined, delete: unknown}} Change */

/** For one event. A handler may have to run again for each. */
export const MAX_ROWS_READ = 250;
/** Ends a handler that reads a row which it has not been given. */
const ROW_NEEDED = new Error("the row has yet to be loaded; the handler will run again");

/**
 * @param {Record<string, any>} view
 * @returns {string[]}
 */
export function nullableColumns(view) {
  return Object.keys(view.columns).filter((column) => view.columns[column].nullable);
}

/**
 * A checked copy of a row, in which a nullable column that was left out is null.
 * @param {unknown} given
 * @param {string[]} nullable
 * @returns {Row}
 */
export function storedRow(given, nullable) {
  const row = { ...sealObject(given, "a row") };
  for (const column in row) {
    if (typeof row[column] === "object") row[column] = sortedCopy(row[column]);
  }
  for (let at = 0; at < nullable.length; at++) row[/** @type {string} */ (nullable[at])] ??= null;
  return row;
}

/**
 * @param {any} value
 * @returns {any}
 */
function sortedCopy(value) {
  if (typeof value !== "object" || value === null) return value;
  if (Array.isArray(value)) return value.map(sortedCopy);
  const keys = Object.keys(value).sort();
  return Object.fromEntries(keys.map((key) => [key, sortedCopy(value[key])]));
}

export class Table {
  /**
   * Those of the running event.
   * @type {Change[]}
   */
  changes = [];
  /**
   * The first row that it has read and was not given.
   * @type {{key: unknown} | null}
   */
  lacked = null;
  /**
   * Keys and the rows that they had before it, in turns.
   * @type {unknown[]}
   */
  #before = [];
  /** @type {unknown[]} */
  #read = [];
  #id = "";
  #cache;
  #isScoped;

  /**
   * @param {Record<string, any>} view
   * @param {[unknown, unknown][]} known Keys with their rows, or with `null`.
   */
  constructor(view, known) {
    const cache = (this.#cache = /** @type {Map<unknown, any>} */ (new Map(known)));
    const [columns, nullable] = [Object.keys(view.columns).sort(), nullableColumns(view)];
    this.#isScoped = view.scope !== undefined || view.onDemand === true;
    /** What handlers get. They may take it apart. */
    this.rows = Object.freeze({
      /** @param {unknown} key */
      get: (key) => {
        if (!this.#read.includes(this.#checked(key))) this.#read.push(key);
        if (this.#read.length > MAX_ROWS_READ) this.endHandler();
        const row = cache.get(key);
        if (row === null) return null;
        if (row === undefined) {
          this.lacked ??= { key };
          throw ROW_NEEDED;
        }
        // The handler may change it.
        /** @type {Row} */
        const copy = {};
        for (let at = 0; at < columns.length; at++) {
          const column = /** @type {string} */ (columns[at]);
          const value = row[column];
          copy[column] = typeof value === "object" ? sortedCopy(value) : value;
        }
        return copy;
      },
      /** @param {unknown} given */
      put: (given) => {
        const row = storedRow(given, nullable);
        this.#set(row[view.key], row);
        this.changes.push({ put: row });
      },
      /** @param {unknown} key */
      delete: (key) => {
        this.#set(key, null);
        this.changes.push({ delete: key });
      },
    });
  }

  /** @param {string} id The aggregate of the next event. */
  begin(id) {
    this.#id = id;
    this.changes = [];
    this.lacked = null;
    this.#before.length = this.#read.length = 0;
  }

  /** Throws what the handler may have caught. */
  endHandler() {
    if (this.#read.length > MAX_ROWS_READ) {
      this.lacked = null;
      throw new ContractError(`it reads more than ${MAX_ROWS_READ} rows for one event`);
    }
    if (this.lacked) throw ROW_NEEDED;
    this.#read.length = 0;
  }

  /** Rolls back the running event. */
  undo() {
    while (this.#before.length > 0) {
      const row = this.#before.pop();
      this.#cache.set(this.#before.pop(), row);
    }
  }

  /**
   * @param {unknown} key
   * @param {Row | null} row
   */
  #set(key, row) {
    this.#before.push(this.#checked(key), this.#cache.get(key));
    this.#cache.set(key, row);
  }

  /** @param {unknown} key */
  #checked(key) {
    if (typeof key === "object" || key === undefined) throw new ContractError(`the key of a row cannot be ${kindOf(key)}`);
    const id = this.#id;
    if (this.#isScoped && key !== id && !(typeof key === "string" && key.startsWith(`${id}/`))) {
      throw new ContractError(`the key \`${String(key)}\` is outside the scope: use \`${id}\`, or a key that starts with \`${id}/\``);
    }
    return seal(key, "the key of a row");
  }
}
