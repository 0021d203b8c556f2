// What a module under test may use of other modules. It mirrors `actors/src/modules/contracts/reach.rs`.

import { ContractError, seal } from "../../runtime/json.js";
import { CALL_TYPE } from "../../runtime/made.js";
import { transactionIn } from "../../runtime/sends.js";
import { compile, violation } from "./json-schema.js";

/** @typedef {import("../../runtime/contracts.js").Item} Item */
/** @typedef {import("../../runtime/contracts.js").Part} Part The kind `aggregate` stands for any part of a type. */
/** @typedef {import("../../runtime/schema.js").Mismatch} Mismatch */

/**
 * The group of a manifest and of a contract that has each kind of part.
 * @type {Record<string, string>}
 */
const GROUPS = { view: "views", transaction: "transactions", call: "calls", claim: "claims" };

/** @param {Part} part */
export function groupOf({ kind }) {
  return GROUPS[kind] ?? "aggregates";
}

/**
 * A part's place in a contract, such as `aggregates.product.commands.Reserve`.
 * @param {Part} part
 */
export function pathOf(part) {
  const { kind, subject, member } = part;
  const rest = member === undefined ? ["state", "erase"].filter((it) => it === kind) : [`${kind}s`, member];
  return [groupOf(part), subject, ...rest].join(".");
}

/**
 * What is used by sending a command, a transaction or a call.
 * @param {{type: string, command: {name: string}}} sent
 * @returns {Part}
 */
export function partOf({ type, command }) {
  const transaction = transactionIn(command);
  if (transaction !== undefined) return { kind: "transaction", subject: transaction };
  return type === CALL_TYPE ? { kind: "call", subject: command.name } : { kind: "command", subject: type, member: command.name };
}

export class Boundary {
  #manifest;
  #isBounded;
  /** @type {Map<Item, ((value: unknown) => Mismatch | undefined)[]>} */
  #validators = new Map();

  /**
   * @param {Record<string, any>} manifest
   * @param {boolean} isBounded False for a version that an earlier release stored.
   */
  constructor(manifest, isBounded) {
    this.#manifest = manifest;
    this.#isBounded = isBounded;
    /** @type {Item[]} */
    this.imports = (manifest.imports ?? []).filter((/** @type {Item} */ it) => !this.owns(it));
    for (const reader of [...manifest.views, ...manifest.publications]) {
      for (const { name: subject, events, handlesErasure } of reader.sources) {
        for (const member of events) this.check({ kind: "event", subject, member });
        if (reader.isOfState || (reader.withState && events.length > 0)) this.check({ kind: "state", subject });
        if (handlesErasure) this.check({ kind: "aggregate", subject });
      }
      for (const { view } of reader.links ?? []) this.check({ kind: "view", subject: view });
    }
  }

  /** @param {Part} part */
  owns(part) {
    return (this.#manifest[groupOf(part)] ?? []).some((/** @type {any} */ it) => (it.name ?? it) === part.subject);
  }

  /**
   * The export of a part that this module owns.
   * @param {Part} part
   * @returns {Part | undefined}
   */
  exported(part) {
    return this.#isBounded ? this.#manifest.exports?.find((/** @type {Part} */ it) => pathOf(it) === pathOf(part)) : part;
  }

  /** @param {Part} part */
  imported(part) {
    return this.imports.find((it) => `${pathOf(it)}.`.startsWith(`${pathOf(part)}.`));
  }

  /**
   * Throws unless the module may use a part. Returns its import, if it needs one.
   * @param {Part} part
   */
  check(part) {
    if (!this.#isBounded || this.owns(part)) return undefined;
    const found = this.imported(part);
    if (found) return found;
    if (part.kind === "claim") throw new ContractError(`the claim \`${part.subject}\` is not declared; add \`claims: ["${part.subject}"]\` to the module, or import it from its owner`);
    const related = this.imports.find((it) => it.subject === part.subject && groupOf(it) === groupOf(part));
    throw new ContractError(`\`${part.subject}\` is not in the module, and this use is not imported; add \`${related?.module ?? "OWNER"}.${pathOf(part)}\` to \`imports\``);
  }

  /**
   * Throws unless the module may send this, and the body fits every form of its import.
   * @param {{type: string, command: {name: string, body: string}}} sent
   */
  checkSent(sent) {
    const item = this.check(partOf(sent));
    const mismatch = item && this.#mismatches(item, JSON.parse(sent.command.body)).find(Boolean);
    if (mismatch) throw new ContractError(`the body for the import \`${item.module}.${pathOf(item)}\` ${violation(mismatch)}`);
  }

  /** @param {string} namespace */
  checkClaim(namespace) {
    this.check({ kind: "claim", subject: namespace.split(/[^\w-]/)[0] ?? "" });
  }

  /**
   * Throws if an imported event or state fits no form of its import.
   * @param {Part} part
   * @param {unknown} value
   */
  checkGiven(part, value) {
    const item = this.imported(part);
    const mismatches = item ? this.#mismatches(item, value) : [];
    if (item && mismatches[0] && mismatches.every(Boolean)) throw new ContractError(`\`${item.module}.${pathOf(item)}\` ${violation(mismatches[0])}`);
  }

  /**
   * A state as the module gets it: whole, only some fields, or null.
   * @param {string} subject
   * @param {any} state
   * @returns {unknown}
   */
  visible(subject, state) {
    const part = { kind: "state", subject };
    if (!this.#isBounded || this.owns(part)) return state;
    const item = this.imported(part);
    if (!item) return null;
    if (state === undefined) throw new ContractError(`the module reads the state of a ${subject}, so the test must give one first`);
    this.checkGiven(part, state);
    const { fields } = item;
    return seal(fields ? Object.fromEntries(Object.entries(state).filter(([name]) => fields.includes(name))) : state, `the state of a ${subject}`);
  }

  /**
   * @param {Item} item
   * @param {unknown} value
   */
  #mismatches(item, value) {
    const validators = this.#validators.get(item) ?? (item.forms ?? []).map(({ schema }) => lenientValidator(schema, pathOf(item)));
    this.#validators.set(item, validators);
    return validators.map((validate) => validate(value));
  }
}

/**
 * As on a node, patterns are left to the owner if one of them runs only in JavaScript.
 * @type {(schema: object, path: string) => (value: unknown) => Mismatch | undefined}
 */
function lenientValidator(schema, path) {
  try {
    return compile(schema, path);
  } catch {
    return compile(JSON.parse(JSON.stringify(schema, (key, value) => (key === "pattern" && typeof value === "string" ? undefined : value))), path);
  }
}
