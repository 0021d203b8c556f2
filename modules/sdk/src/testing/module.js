// Runs a module in a test, using the same runner and the same validation as a node.

import { randomBytes } from "node:crypto";
import process from "node:process";
import { inspect } from "node:util";

import { ContractError, seal, sealObject } from "../../runtime/json.js";
import { load } from "../../runtime/load.js";
import { Runner } from "../../runtime/runner.js";
import { certainMismatch } from "../../runtime/schema.js";
import { MAX_STATE_BYTES } from "../../runtime/weight.js";
import { Boundary } from "./boundary.js";
import { compile, violation } from "./json-schema.js";
import { sandboxed } from "./sandbox.js";

/** @typedef {import("../../runtime/runner.js").Event} Event */
/** @typedef {import("../../runtime/schema.js").Mismatch} Mismatch */
/** @typedef {Record<string, any>} Described A manifest entry: an aggregate, view or publication, or a part of one. */
/** @typedef {"commands" | "events" | "rejections"} Kind */
/** @typedef {"aggregates" | "views" | "publications" | "calls" | "inboxes" | "transactions"} Group */

export class LoadedModule {
  #manifest;
  #runner;
  /** @type {Map<Described, (value: unknown) => Mismatch | undefined>} */
  #validators = new Map();

  /** @param {Record<string, any>} exported */
  constructor(exported) {
    const { module: definition, manifest } = load(exported);
    this.#manifest = manifest;
    /** @type {number} */
    this.api = definition.api;
    const maxStateBytes = Number(process.env.PHALANX__MODULES__MAX_STATE_BYTES) || MAX_STATE_BYTES;
    this.#runner = new Runner(definition, (bytes) => randomBytes(bytes).toString("hex"), { maxStateBytes });
    /** False under `api` 1 and 2, which only a version that an earlier release stored can have. */
    this.isCurrent = this.#runner.isCurrent;
    this.boundary = new Boundary(manifest, this.isCurrent);
    for (const group of /** @type {Group[]} */ (["aggregates", "publications", "calls", "transactions"])) {
      for (const owner of this.all(group)) {
        if (owner.schema) this.#validators.set(owner, validator(owner, definition[group][owner.name], `${group}.${owner.name}`, this.api));
        if (owner.presented?.isStandard === false) this.#validators.set(owner.presented, compile(owner.presented.schema, `${group}.${owner.name}.presented`));
        for (const kind of ["commands", "events", "rejections"]) {
          for (const part of owner[kind] ?? []) {
            const written = definition[group][owner.name][kind][part.name];
            this.#validators.set(part, validator(part, written, `${group}.${owner.name}.${kind}.${part.name}`, this.api));
          }
        }
      }
    }
    for (const reader of [...this.#manifest.views, ...this.#manifest.publications]) {
      for (const source of reader.sources) {
        if (this.has(source.name)) for (const event of source.events) this.part(this.aggregate(source.name), "events", event);
      }
    }
  }

  /**
   * Calls the module, and adds the failing function's name to errors.
   * @template T
   * @param {(runner: Runner) => T} call
   * @param {import("../../types/testing.js").FixedRandom} fixed
   */
  run(call, { uuid, randomHex } = {}) {
    this.#runner.random.fixed = {
      uuid: typeof uuid === "string" ? () => uuid : uuid,
      randomHex: typeof randomHex === "string" ? () => randomHex : randomHex,
    };
    try {
      return sandboxed(() => call(this.#runner), this.api);
    } catch (error) {
      if (!(error instanceof Error)) throw error;
      // zod reports a refinement's exception in a promise, which only `inspect` can read at once.
      const thrown = error.cause instanceof Promise ? /<rejected> (.*)/.exec(inspect(error.cause))?.[1] : undefined;
      const explained = new Error(`${thrown ?? error.message} (in ${this.#runner.place})`, { cause: error });
      explained.name = error.name;
      throw explained;
    }
  }

  /**
   * @param {Group} group
   * @returns {Described[]}
   */
  all(group) {
    return this.#manifest[group] ?? [];
  }

  /**
   * @param {string} name
   * @param {Group} group
   */
  has(name, group = "aggregates") {
    return this.all(group).some((it) => it.name === name);
  }

  /**
   * @param {Group} group
   * @param {string} name
   */
  described(group, name) {
    return find(this.all(group), name, `the module's ${group}`);
  }

  /** @param {string} type */
  aggregate(type) {
    return this.described("aggregates", type);
  }

  /**
   * @param {Described} owner
   * @param {Kind} kind
   * @param {string} name
   */
  part(owner, kind, name) {
    return find(owner[kind], name, `the ${kind} of ${owner.name}`);
  }

  /**
   * @param {string} type
   * @returns {unknown}
   */
  initial(type) {
    return seal(JSON.parse(this.aggregate(type).initial), "the state");
  }

  /**
   * @param {Described} owner
   * @param {Kind} kind
   * @param {string} name
   * @param {unknown} value
   */
  mismatch(owner, kind, name, value) {
    return this.#validators.get(this.part(owner, kind, name))?.(value);
  }

  /**
   * @param {"calls" | "transactions"} group
   * @param {string} name
   * @param {unknown} body
   */
  bodyMismatch(group, name, body) {
    return this.#validators.get(this.described(group, name))?.(body);
  }

  /**
   * Throws unless a value fits its schema.
   * @param {Described} owner
   * @param {Kind} kind
   * @param {string} name
   * @param {unknown} value
   */
  conform(owner, kind, name, value) {
    const mismatch = this.mismatch(owner, kind, name, value);
    if (mismatch) throw new ContractError(`\`${name}\` of ${owner.name} ${violation(mismatch)}`);
  }

  /**
   * Returns the state as `identity` would read it: the result of the aggregate's `present` function, if it has one.
   * @param {import("./decide.js").Stream} stream
   * @param {import("../../types/testing.js").Identity} identity
   * @returns {unknown}
   */
  present({ type, id, state }, { principal = null, roles = [], claims = {} } = {}) {
    const { presented } = this.aggregate(type);
    if (!presented) return state;
    const result = this.run((runner) => runner.present(type, state, { id, principal, roles, claims }));
    const mismatch = this.#validators.get(presented)?.(result);
    if (mismatch) throw new ContractError(`the value that \`present\` returned for ${type} ${violation(mismatch)}`);
    return result;
  }

  /**
   * Upcasts a stored event, and validates the results against their schemas. A node does not validate an upcaster's
   * results, so only a test can catch invalid ones.
   * @param {string} type
   * @param {Event} stored
   * @param {object} meta
   * @returns {Event[]}
   */
  read(type, { type: name, data, version }, meta) {
    const event = { type: name, data: sealObject(data, `the given event \`${name}\``), version };
    if (!this.has(type)) {
      this.boundary.checkGiven({ kind: "event", subject: type, member: name }, event.data);
      return [event];
    }
    const aggregate = this.aggregate(type);
    const current = this.part(aggregate, "events", name).version;
    if (version !== undefined && !(Number.isInteger(version) && version >= 1 && version <= current)) {
      throw new ContractError(`\`${name}\` of ${type} has no version ${version}: its newest is ${current}`);
    }
    if ((version ?? current) === current) this.conform(aggregate, "events", name, event.data);
    const events = this.run((runner) => runner.upcast(type, { ...event, meta }));
    for (const it of events) this.conform(aggregate, "events", it.type, it.data);
    return events;
  }
}

/**
 * @param {Described} part
 * @param {Record<string, any>} definition A schema, or a command or event with one.
 * @param {string} path
 * @param {number} api
 * @returns {(value: unknown) => Mismatch | undefined}
 */
function validator(part, definition, path, api) {
  if (!part.isStandard) return compile(part.schema, path);
  const schema = definition["~standard"] ? definition : definition.schema;
  return (value) => sandboxed(() => certainMismatch(schema, value), api);
}

/**
 * @param {Described[]} all
 * @param {string} name
 * @param {string} subject
 */
function find(all, name, subject) {
  const found = all.find((it) => it.name === name);
  if (found) return found;
  throw new ContractError(`\`${name}\` is not one of ${subject}: ${all.map((it) => it.name).join(", ") || "there are none"}`);
}
