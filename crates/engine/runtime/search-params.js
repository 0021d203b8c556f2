// Implements `URLSearchParams` for modules.

/** @typedef {[string, string]} Pair */

const text = (/** @type {unknown} */ value) => `${value}`.toWellFormed();

const encode = (/** @type {string} */ part) => encodeURIComponent(part).replace(/[!'()~]/g, escape).replaceAll("%20", "+");

/** @param {(query: string) => string[][]} parseQuery */
export function searchParamsOf(parseQuery) {
  return class URLSearchParams {
    /** @type {Pair[]} */
    #pairs = [];

    /** @param {any} given */
    constructor(given = "") {
      if (typeof given !== "object" || given === null) given = parseQuery(text(given).replace(/^\?/, ""));
      for (const pair of Symbol.iterator in given ? given : Object.entries(given)) {
        const parts = typeof pair === "object" ? [...pair] : [];
        if (parts.length !== 2) throw new TypeError("each pair of URLSearchParams must be [name, value]");
        this.append(parts[0], parts[1]);
      }
    }

    #checkWritable() {
      if (Object.isFrozen(this)) throw new TypeError("a URL cannot be changed in a module; use `new URLSearchParams(url.search)`");
    }

    get size() {
      return this.#pairs.length;
    }

    /** @type {(name: unknown, value: unknown) => void} */
    append(name, value) {
      this.#checkWritable();
      this.#pairs.push([text(name), text(value)]);
    }

    /** @type {(name: unknown, value?: unknown) => void} */
    delete(name, value) {
      this.#checkWritable();
      this.#pairs = this.#pairs.filter((pair) => !matches(pair, name, value));
    }

    /** @type {(name: unknown, value: unknown) => void} */
    set(name, value) {
      const first = this.#pairs.findIndex((pair) => matches(pair, name));
      this.delete(name);
      this.#pairs.splice(first < 0 ? this.size : first, 0, [text(name), text(value)]);
    }

    sort() {
      this.#checkWritable();
      this.#pairs.sort(([one], [other]) => Number(one > other) - Number(one < other));
    }

    /** @param {unknown} name */
    get(name) {
      return this.getAll(name)[0] ?? null;
    }

    /** @param {unknown} name */
    getAll(name) {
      return this.#pairs.filter((pair) => matches(pair, name)).map(([, value]) => value);
    }

    /** @type {(name: unknown, value?: unknown) => boolean} */
    has(name, value) {
      return this.#pairs.some((pair) => matches(pair, name, value));
    }

    /** @type {(visit: Function, receiver?: unknown) => void} */
    forEach(visit, receiver) {
      for (const [name, value] of this) visit.call(receiver, value, name, this);
    }

    *entries() {
      for (let at = 0; at < this.size; at++) yield /** @type {Pair} */ (this.#pairs[at]).slice();
    }

    *keys() {
      for (const [name] of this) yield name;
    }

    *values() {
      for (const [, value] of this) yield value;
    }

    [Symbol.iterator]() {
      return this.entries();
    }

    toString() {
      return this.#pairs.map((pair) => pair.map(encode).join("=")).join("&");
    }
  };
}

/** @type {(pair: Pair, name: unknown, value?: unknown) => boolean} */
const matches = (pair, name, value) => pair[0] === text(name) && (value === undefined || pair[1] === text(value));
