// Describes a module's `claims`, `exports` and `imports` for its manifest. The node enforces them, in
// `actors/src/modules/contracts.rs`.

import { ContractError, fields, isPlain, kindOf, seal } from "./json.js";
import { Mistakes, gather, suggestion } from "./mistakes.js";

/**
 * Something that a module may use. `member` is the name of a command or an event.
 * @typedef {{kind: string, subject: string, member?: string, fields?: string[]}} Part
 */
/**
 * An entry of a contract.
 * @typedef {Part & {module: string, forms?: {version?: number, schema: any}[], rejections?: string[], isOptional?: boolean, replacedBy?: string[]}} Item
 */
/** @typedef {Record<string, any>} Described A manifest, or an entry of one. */

const CLAIM = /^[A-Za-z0-9][\w-]{0,63}$/;
/** The kind of the parts that each list of `exports` names. */
const LISTS = { views: "view", transactions: "transaction", calls: "call", claims: "claim" };
const KINDS = ["command", "event", "state", "erase", ...Object.values(LISTS)];

/**
 * The manifest's fields for a module's boundary. Empty ones are left out.
 * @param {Record<string, any>} module
 * @param {Described} described Its aggregates, views, transactions and calls.
 */
export function describeBoundary(module, described) {
  const claims = names(module.claims, "claims");
  const invalid = claims.find((name) => !CLAIM.test(name));
  if (invalid !== undefined) throw new ContractError(`claims has the invalid name \`${invalid}\`: use a letter or digit, then up to 63 of A-Z, a-z, 0-9, _ and -`);
  const parts = gather({
    exports: () => exportsOf(module.exports, { ...described, claims: claims.map((name) => ({ name })) }),
    imports: () => importsOf(module.imports),
  });
  return Object.fromEntries(Object.entries({ claims, ...parts }).filter(([, list]) => list.length > 0));
}

/**
 * The entries of the contracts, and of the parts of contracts, that `imports` lists.
 * @param {unknown} listed
 * @returns {Item[]}
 */
export function importsOf(listed = []) {
  if (!Array.isArray(listed)) throw new ContractError(`imports must be an array, but is ${kindOf(listed)}`);
  /** @type {Map<string, Item>} */
  const items = new Map();
  /** @type {(value: unknown, path: string) => void} */
  const add = (value, path) => {
    if (!isPlain(value)) {
      throw new ContractError(`${path} must be a part of a contract, but is ${kindOf(value)}; \`phalanx modules contract\` prints what a module exports`);
    }
    if (!KINDS.includes(value.kind)) for (const [key, part] of Object.entries(value)) add(part, `${path}.${key}`);
    else items.set([value.kind, value.subject, value.member].join(), /** @type {Item} */ (seal(value, path)));
  };
  for (const [index, value] of listed.entries()) add(value, `imports[${index}]`);
  return [...items.values()];
}

/**
 * @param {unknown} written
 * @param {Described} described
 * @returns {Part[]}
 */
function exportsOf(written = {}, described) {
  if (typeof written === "string" && written !== "all") throw new ContractError('exports must be an object, or "all"');
  const it = written === "all" ? everything(described) : fields(written, "exports", ["aggregates", ...Object.keys(LISTS)]);
  const types = it.aggregates ?? {};
  if (!isPlain(types)) throw new ContractError(`exports.aggregates must be an object, but is ${kindOf(types)}`);
  const mistakes = new Mistakes();
  const ofTypes = Object.entries(types).map(([type, parts]) =>
    mistakes.attempt(() => ofAggregate(parts, find(type, described.aggregates, "exports.aggregates"), `exports.aggregates.${type}`)),
  );
  const ofLists = Object.entries(LISTS).map(([key, kind]) =>
    mistakes.attempt(() => known(it[key], described[key], `exports.${key}`).map((subject) => ({ kind, subject }))),
  );
  mistakes.throwIfAny();
  return [...ofTypes, ...ofLists].flatMap((parts) => parts ?? []);
}

/**
 * What `exports: "all"` stands for.
 * @param {Described} described
 * @returns {Record<string, any>}
 */
function everything(described) {
  /** @type {(all: Described[]) => string[]} */
  const namesOf = (all) => all.map((it) => it.name);
  const whole = (/** @type {Described} */ it) => [it.name, { commands: namesOf(it.commands), events: namesOf(it.events), state: true, erase: it.isErasable }];
  const lists = Object.keys(LISTS).map((key) => [key, namesOf(described[key])]);
  return { aggregates: Object.fromEntries(described.aggregates.map(whole)), ...Object.fromEntries(lists) };
}

/**
 * @param {unknown} written
 * @param {Described} aggregate
 * @param {string} path
 * @returns {Part[]}
 */
function ofAggregate(written, aggregate, path) {
  const { commands, events, state = false, erase = false } = fields(written, path, ["commands", "events", "state", "erase"]);
  const subject = aggregate.name;
  if (typeof erase !== "boolean") throw new ContractError(`${path}.erase must be true or false`);
  if (erase && !aggregate.isErasable) throw new ContractError(`${path}.erase needs an \`erase\` function of ${subject}`);
  const live = known(events, aggregate.events, `${path}.events`).filter((name) => !find(name, aggregate.events, path).isRetired);
  return [
    ...known(commands, aggregate.commands, `${path}.commands`).map((member) => ({ kind: "command", subject, member })),
    ...live.map((member) => ({ kind: "event", subject, member })),
    ...(state === false ? [] : [{ kind: "state", subject, ...(state !== true && { fields: stateFields(state, aggregate, `${path}.state`) }) }]),
    ...(erase ? [{ kind: "erase", subject }] : []),
  ];
}

/** @type {(written: unknown, aggregate: Described, path: string) => string[]} */
function stateFields(written, { state }, path) {
  if (!Array.isArray(written)) throw new ContractError(`${path} must be true, or an array of the state's fields`);
  return isPlain(state.properties) ? known(written, Object.keys(state.properties).map((name) => ({ name })), path) : names(written, path);
}

/** @type {(written: unknown, path: string) => string[]} */
function names(written = [], path) {
  if (Array.isArray(written) && written.every((it) => typeof it === "string")) return [...new Set(written)];
  throw new ContractError(`${path} must be an array of names`);
}

/** @type {(written: unknown, all: Described[], path: string) => string[]} */
function known(written, all, path) {
  return names(written, path).map((name) => find(name, all, path).name);
}

/** @type {(name: string, all: Described[], path: string) => Described} */
function find(name, all, path) {
  const found = all.find((it) => it.name === name);
  if (found) return found;
  throw new ContractError(`${path} has \`${name}\`, which the module does not declare${suggestion(name, all.map((it) => it.name))}`);
}
