// Fails a function that reads a field which its argument's schema does not declare, such as a misspelt one.
//
// The function's source gives the suspects: `b.notes` where `b` is its body. Most functions have none, and run as they are.
// The others get a copy of that argument with a getter for each suspect, because another `b` may hide the parameter.

import { ContractError, isPlain } from "./json.js";
import { describedIfPossible, isStandard } from "./schema.js";

/** @typedef {(...values: any[]) => any} Hook */
/** @typedef {[subject: string, schema: unknown]} Parameter */

const ANY_FIELDS = { additionalProperties: true };
const NO_FIELDS = { properties: {} };
/** @type {Parameter} */
const CONTEXT = ["the context", { properties: { id: {}, sequence: {}, now: {}, principal: {}, occurredAt: {}, metadata: {}, uuid: {}, randomHex: {} } }];
/** A schema with one of these keywords may have fields beyond its `properties`. */
const OPEN_KEYWORDS = ["additionalProperties", "patternProperties", "unevaluatedProperties", "dependentSchemas", "$ref", "allOf", "anyOf", "oneOf", "if"];

export class Reads {
  /**
   * The parameters of each use of a source text. Definitions that share a function may read each other's fields.
   * @type {Map<string, Parameter[][]>}
   */
  #uses = new Map();
  /** @type {Map<Hook, Hook>} */
  #checked = new Map();

  /** @param {Record<string, any>} module */
  constructor({ aggregates = {}, transactions = {} }) {
    for (const { state: schema = ANY_FIELDS, commands = {}, events = {}, unique = {} } of Object.values(aggregates)) {
      /** @type {Parameter} */
      const state = ["the state", schema];
      for (const it of Object.values(commands)) this.#add(it.decide, [state, ["the body", it.schema], CONTEXT]);
      for (const it of Object.values(events)) {
        for (const hook of [it.evolve, it.effects]) this.#add(hook, [state, ["the event", it.schema], CONTEXT]);
      }
      for (const hook of Object.values(unique)) this.#add(hook, [state]);
    }
    for (const it of Object.values(transactions)) this.#add(it.decide, [["the states", ANY_FIELDS], ["the body", it.schema]]);
  }

  /** @type {(hook: unknown, parameters: Parameter[]) => void} */
  #add(hook, parameters) {
    const source = String(hook);
    if (hook !== undefined) this.#uses.set(source, [...(this.#uses.get(source) ?? []), parameters]);
  }

  /**
   * The function to call in place of `hook`.
   * @param {Hook} hook
   * @returns {Hook}
   */
  checked(hook) {
    let checked = this.#checked.get(hook);
    if (checked === undefined) this.#checked.set(hook, (checked = withSuspects(hook, this.#uses.get(String(hook)) ?? [])));
    return checked;
  }
}

/** @type {(hook: Hook, uses: Parameter[][]) => Hook} */
function withSuspects(hook, uses) {
  const suspects = namesRead(String(hook)).map((names, at) =>
    names.filter((name) => uses.length > 0 && !uses.some((parameters) => mayHave(parameters[at], name))),
  );
  if (suspects.every((names) => names.length === 0)) return hook;
  /** @this {unknown} */
  return function (...values) {
    // The result may keep an argument, and a later replay must not meet its getters.
    let isRunning = true;
    /** @type {(at: number, name: string) => void} */
    const onRead = (at, name) => {
      if (isRunning) throw new ContractError(`it reads \`${name}\`, which ${uses[0]?.[at]?.[0]} does not have; correct the name, or declare the field`);
    };
    try {
      return hook.apply(this, values.map((value, at) => watched(value, suspects[at] ?? [], (name) => onRead(at, name))));
    } finally {
      isRunning = false;
    }
  };
}

/**
 * For each parameter, the names that follow it after a dot, or that destructure it. There may be too many.
 * @param {string} source
 * @returns {string[][]}
 */
function namesRead(source) {
  const [, single, list = ""] = /^([\w$]+)\s*=>|^[^(]*\(([^()]*)\)/.exec(source) ?? [];
  const keysOf = (/** @type {string} */ pattern) => Array.from(pattern.matchAll(/[{,]\s*([\w$]+)/g), ([, key = ""]) => key);
  return Array.from((single ?? list).matchAll(/(\{(?:[^{}]|\{[^{}]*\})*\})[^,]*|([\w$]+)[^,]*/g), ([, pattern, parameter = ""]) => {
    if (pattern !== undefined) return keysOf(pattern);
    const name = parameter.replaceAll("$", "\\$");
    const reads = source.matchAll(new RegExp(`(?<![\\w$])${name}\\??\\.([\\w$]+)|(\\{[^{}]*\\})\\s*=\\s*${name}(?![\\w$.[?])`, "g"));
    return Array.from(reads).flatMap(([, field, keys = ""]) => field ?? keysOf(keys));
  });
}

/** @type {(parameter: Parameter | undefined, name: string) => boolean} */
function mayHave(parameter, name) {
  if (parameter === undefined) return true;
  const schema = parameter[1] ?? NO_FIELDS;
  /** @type {any} */
  const json = isStandard(schema) ? describedIfPossible(schema, "output") : schema;
  if (json?.properties === undefined || OPEN_KEYWORDS.some((keyword) => json[keyword])) return true;
  // Some libraries describe a loose object like any other.
  return name in json.properties || json.required?.includes(name) || (isStandard(schema) && json.additionalProperties !== false);
}

/**
 * A copy of `value` that reports when one of these fields is read and absent.
 * @type {(value: any, names: string[], onRead: (name: string) => void) => unknown}
 */
function watched(value, names, onRead) {
  if (names.length === 0 || !isPlain(value)) return value;
  const fields = Object.getOwnPropertyDescriptors(value);
  for (const name of names) {
    if (Object.hasOwn(fields, name) && fields[name]?.get === undefined) continue;
    fields[name] = {
      configurable: true,
      get: () => onRead(name),
      set: (item) => void Object.defineProperty(copy, name, { value: item, writable: true, enumerable: true }),
    };
  }
  const copy = Object.create(Object.getPrototypeOf(value), fields);
  return Object.isFrozen(value) ? Object.freeze(copy) : copy;
}
