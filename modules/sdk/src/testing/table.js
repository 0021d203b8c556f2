// An in-memory table of a view, for tests. It validates rows as a node's store does.

import { ContractError } from "../../runtime/json.js";

/** @typedef {import("./module.js").Described} Described */
/** @typedef {Record<string, any>} Row */

const [MIN_TIME, MAX_TIME] = ["-009999-01-02T01:59:59Z", "9999-12-30T22:00:00Z"];
const KEY_TYPES = ["text", "integer", "boolean", "time"];

/** @type {Record<string, (value: any) => boolean>} */
const HOLDS = {
  text: (value) => typeof value === "string",
  integer: Number.isInteger,
  float: (value) => typeof value === "number",
  boolean: (value) => typeof value === "boolean",
  time: (value) => Number.isInteger(value) && value >= Date.parse(MIN_TIME) && value <= Date.parse(MAX_TIME),
  list: (value) => Array.isArray(value) && value.every((item) => typeof item === "string"),
  json: () => true,
};

export class Table {
  /** @type {Map<unknown, Row>} */
  #rows = new Map();

  /**
   * @param {Described} described
   * @param {string} subject Its name in errors.
   */
  constructor(described, subject) {
    this.described = described;
    this.subject = subject;
    this.key = this.column(described.key);
    for (const name of described.indexes?.flat() ?? []) this.column(name);
    const types = described.isScoped ? ["text"] : KEY_TYPES;
    if (!types.includes(this.key.type) || this.key.isNullable || this.key.isHidden) {
      throw new ContractError(`the key of ${subject} must be ${types.join(" or ")}, and neither nullable nor hidden`);
    }
  }

  /**
   * @param {Described} table
   * @param {Described} view
   */
  static private(table, view) {
    const subject = `the table ${table.name}`;
    if (table.name === view.name) throw new ContractError(`${subject} must not have the same name as its view`);
    if (table.columns.some((/** @type {Described} */ it) => it.isSearchable)) throw new ContractError(`${subject} is private, so it cannot be searched`);
    return new Table({ ...table, isScoped: view.isScoped }, subject);
  }

  get rows() {
    return this.sorted([...this.#rows.values()]);
  }

  /** @param {unknown} key */
  get(key) {
    return this.#rows.get(this.#checked(this.key.name, key)) ?? null;
  }

  /** @param {Row} row */
  put(row) {
    this.#rows.set(row[this.key.name], this.complete(row));
  }

  /** @param {unknown} key */
  delete(key) {
    this.#rows.delete(this.#checked(this.key.name, key));
  }

  /** @param {string} id */
  deleteOwned(id) {
    for (const key of this.#rows.keys()) {
      if (key === id || String(key).startsWith(`${id}/`)) this.#rows.delete(key);
    }
  }

  /** @param {Row} row */
  complete(row) {
    /** @type {string[]} */
    const names = [...this.described.columns.map((/** @type {Described} */ it) => it.name), ...Object.keys(row)];
    return Object.fromEntries(names.map((name) => [name, this.#checked(name, row[name] ?? null)]));
  }

  /** @param {Row[]} rows */
  sorted(rows) {
    const key = this.key.name;
    return rows.toSorted((a, b) => Number(a[key] > b[key]) - Number(a[key] < b[key]));
  }

  /**
   * @param {string} name
   * @returns {Described}
   */
  column(name) {
    const column = this.described.columns.find((/** @type {Described} */ it) => it.name === name);
    if (!column) throw new ContractError(`${this.subject} has no column \`${name}\``);
    return column;
  }

  /**
   * @param {string} name
   * @param {unknown} value
   */
  #checked(name, value) {
    const { type, isNullable } = this.column(name);
    if (value === null ? isNullable : HOLDS[type]?.(value)) return value;
    const range = type === "time" ? `; a time must be in epoch milliseconds, from ${MIN_TIME} to ${MAX_TIME}` : "";
    const found = value === null ? "is not nullable" : `has the type ${type}, and cannot hold ${JSON.stringify(value)}${range}`;
    throw new ContractError(`the column \`${name}\` of ${this.subject} ${found}`);
  }
}

/**
 * Checks a view's links. Targets in other modules are checked only by `world()` or a deployment.
 * @param {Pick<import("./module.js").LoadedModule, "has" | "described">} module
 * @param {Table} view
 */
export function checkLinks(module, view) {
  const { links = [], columns, store = "default" } = view.described;
  for (const link of links) {
    const refusal = (/** @type {string} */ why) => new ContractError(`the link \`${link.name}\` of ${view.subject} ${why}`);
    const { type, isHidden } = view.column(link.column);
    if (columns.some((/** @type {Described} */ it) => it.name === link.name)) throw refusal("has the same name as a column");
    if (isHidden || !KEY_TYPES.includes(type)) throw refusal("needs a visible column whose type is valid for a key");
    if (!module.has(link.view, "views")) continue;
    const target = module.described("views", link.view);
    if (target.isOnDemand || (target.store ?? "default") !== store) throw refusal("must point to a view whose rows are stored in the same store");
    if (new Table(target, `the view ${link.view}`).key.type !== type) throw refusal("points to a view whose key has a different type than the link's column");
  }
}
