// Checks the changed parts of a state against a JSON Schema.

import { anyAlternative, changedFields, changedItems, deferred, undeclared } from "./changes.js";
import { children, constants, equals, hasType, resolve } from "./declared.js";
import { isPlain } from "./json.js";

/** @typedef {import("./changes.js").Check} Check */
/** @typedef {Record<string, any>} Part A schema without `$ref` and `allOf`. */

/** A schema with one of these may declare fields that `children` does not find. */
const OPEN_KEYWORDS = ["unevaluatedProperties", "if", "dependentSchemas", "$dynamicRef"];

/**
 * Whether a value violates a keyword, by the value's type.
 * @type {Record<string, Record<string, (value: any, limit: any) => boolean>>}
 */
const VIOLATES = {
  number: {
    minimum: (value, limit) => value < limit,
    maximum: (value, limit) => value > limit,
    exclusiveMinimum: (value, limit) => typeof limit === "number" && value <= limit,
    exclusiveMaximum: (value, limit) => typeof limit === "number" && value >= limit,
    multipleOf: (value, step) => Number.isInteger(step) && value % step !== 0,
  },
  string: {
    minLength: (value, limit) => value.length < 2 * limit && [...value].length < limit,
    maxLength: (value, limit) => value.length > limit && [...value].length > limit,
    pattern: (value, pattern) => regExpOf(pattern)?.test(value) === false,
  },
  array: { minItems: (value, limit) => value.length < limit, maxItems: (value, limit) => value.length > limit },
  object: {
    minProperties: (value, limit) => Object.keys(value).length < limit,
    maxProperties: (value, limit) => Object.keys(value).length > limit,
  },
};

/** @type {Map<string, RegExp | undefined>} */
const patterns = new Map();

/**
 * Returns `undefined` for a pattern that does not compile. No deployment has compiled the schema of a state.
 * @param {string} pattern
 */
function regExpOf(pattern) {
  try {
    if (!patterns.has(pattern)) patterns.set(pattern, new RegExp(pattern, "u"));
  } catch {
    patterns.set(pattern, undefined);
  }
  return patterns.get(pattern);
}

export class JsonChecks {
  #root;
  #forbidsUnlisted;
  /** @type {Map<unknown, Check>} */
  #checks = new Map();

  /**
   * @param {object} root
   * @param {boolean} forbidsUnlisted Whether `properties` lists all fields, unless the schema allows others.
   */
  constructor(root, forbidsUnlisted) {
    this.#root = root;
    this.#forbidsUnlisted = forbidsUnlisted;
  }

  /**
   * The check of a value that must fit all these parts of the root.
   * @param {unknown[]} schemas
   * @returns {Check}
   */
  of(schemas) {
    let check = schemas.length > 1 ? undefined : this.#checks.get(schemas[0]);
    check ??= deferred(() => this.#build(schemas.flatMap((it) => this.#parts(it))));
    if (schemas.length <= 1) this.#checks.set(schemas[0], check);
    return check;
  }

  /**
   * @param {unknown} schema
   * @returns {Part[]}
   */
  #parts(schema) {
    if (!isPlain(schema)) return [schema === false ? { enum: [] } : { additionalProperties: true }];
    const { $ref, allOf = [], ...own } = schema;
    const others = $ref === undefined ? allOf : [resolve(this.#root, $ref), ...allOf];
    return [own, ...others.flatMap((/** @type {unknown} */ it) => this.#parts(it))];
  }

  /**
   * @param {Part[]} parts
   * @returns {Check}
   */
  #build(parts) {
    const union = parts.find((it) => it.anyOf ?? it.oneOf);
    if (union) return this.#union(union, parts.filter((it) => it !== union));
    const fields = this.#fields(parts);
    const items = this.#items(parts);
    const rules = parts.flatMap(rulesOf);
    return (value, other, found) => {
      const type = value === null ? "null" : Array.isArray(value) ? "array" : typeof value;
      for (let at = 0; at < rules.length; at++) {
        const rule = /** @type {Rule} */ (rules[at]);
        if ((rule.type ?? type) === type && rule.violates(value, rule.limit)) found.push({ pointer: "", detail: rule.detail });
      }
      if (type === "object") fields(value, other, found);
      else if (type === "array") items(value, other, found);
    };
  }

  /**
   * @param {Part} union
   * @param {Part[]} others
   */
  #union({ anyOf, oneOf, ...own }, others) {
    /** @type {unknown[]} */
    const schemas = anyOf ?? oneOf;
    const alternatives = schemas.map((schema) => {
      const parts = this.#parts(schema);
      return { parts, check: deferred(() => this.#build([own, ...others, ...parts])) };
    });
    return anyAlternative((value) => alternatives.filter(({ parts }) => parts.every((it) => hasForm(it, value))).map((it) => it.check));
  }

  /** @param {Part[]} parts */
  #fields(parts) {
    const required = parts.flatMap((it) => (Array.isArray(it.required) ? it.required : []));
    const isListed = this.#forbidsUnlisted && parts.some((it) => it.properties) && !parts.some((it) => OPEN_KEYWORDS.some((keyword) => it[keyword]));
    const isClosed = isListed || parts.some((it) => it.additionalProperties === false);
    /** @type {(key: string) => Check} */
    const checkOf = (key) => {
      const schemas = parts.flatMap((it) => children(it, key));
      return isClosed && schemas.length === 0 && !required.includes(key) ? undeclared : this.of(schemas);
    };
    const named = new Map(parts.flatMap((it) => Object.keys(it.properties ?? {})).map((key) => [key, checkOf(key)]));
    return changedFields(named, checkOf, required);
  }

  /**
   * @param {Part[]} parts
   * @returns {Check}
   */
  #items(parts) {
    if (!parts.some((it) => it.prefixItems)) return changedItems(this.of(parts.flatMap((it) => children(it, 0))));
    return changedFields(new Map(), (index) => this.of(parts.flatMap((it) => children(it, Number(index)))), []);
  }
}

/** @typedef {{type?: string, violates: (value: any, limit: any) => boolean, limit?: unknown, detail: string}} Rule */

/**
 * What a part demands of a value itself, and not of its fields or items.
 * @param {Part} part
 * @returns {Rule[]}
 */
function rulesOf(part) {
  /** @type {Rule[]} */
  const rules = [];
  const allowed = constants(part);
  if (part.type !== undefined) rules.push({ violates: (value) => !hasType(part, value), detail: `it must be of the type ${part.type}` });
  if (allowed) rules.push({ violates: (value) => !allowed.some((it) => equals(it, value)), detail: `it must be one of ${JSON.stringify(allowed)}` });
  for (const [type, keywords] of Object.entries(VIOLATES)) {
    for (const [keyword, violates] of Object.entries(keywords)) {
      const limit = part[keyword];
      if (limit !== undefined) rules.push({ type, violates, limit, detail: `its \`${keyword}\` is ${limit}` });
    }
  }
  return rules;
}

/**
 * Whether a value has the type and the constant fields of an alternative.
 * @param {Part} part
 * @param {any} value
 */
function hasForm(part, value) {
  if (!hasType(part, value)) return false;
  if (!isPlain(value)) return true;
  for (const key in part.properties) {
    const tag = part.properties[key]?.const;
    if (tag !== undefined && value[key] !== undefined && !equals(tag, value[key])) return false;
  }
  return true;
}
