// The modules of a test `World`, with the checks that a node runs in Rust when a module is deployed.

import { ContractError } from "../../../runtime/json.js";
import { checkErasure } from "../../../runtime/manifest.js";
import { groupOf, pathOf } from "../boundary.js";
import { LoadedModule } from "../module.js";
import { Table, checkLinks } from "../table.js";
import { Answers } from "./answers.js";

/** @typedef {import("../module.js").Group} Group */
/** @typedef {import("../boundary.js").Part} Part */

/** @type {Group[]} */
const GROUPS = ["aggregates", "views", "publications", "calls", "inboxes", "transactions"];
/** The reserved fields of an HTTP error response, as in `actors/src/runtime/types/description.rs`. */
const PROBLEM_FIELDS = ["type", "title", "status", "detail", "instance", "code", "retryable", "outcome", "trace_id", "rejection"];

export class Modules {
  answers = new Answers();
  #loaded;

  /** @param {Record<string, any>[]} definitions */
  constructor(definitions) {
    this.#loaded = definitions.map((definition) => new LoadedModule(definition));
    for (const group of GROUPS) {
      const taken = this.all(group).find((it) => this.described(group, it.name) !== it);
      if (taken) throw new ContractError(`\`${taken.name}\` is declared in the ${group} of two modules`);
    }
    for (const type of this.all("aggregates")) checkRejections(type, PROBLEM_FIELDS);
    for (const transaction of this.all("transactions")) checkRejections(transaction, [...PROBLEM_FIELDS, "index"]);
    for (const item of this.#loaded.flatMap((module) => module.boundary.imports)) this.#checkExport(item);
    for (const reader of this.#loaded.filter((it) => !it.isCurrent).flatMap((it) => [...it.all("views"), ...it.all("publications")])) {
      for (const { name, events } of reader.sources) {
        if (this.has(name)) for (const event of events) this.owner("aggregates", name).part(this.described("aggregates", name), "events", event);
      }
    }
    const erasable = this.all("aggregates").filter((type) => type.isErasable);
    for (const view of this.all("views")) {
      checkLinks(this, new Table(view, `the view ${view.name}`));
      if (this.owner("views", view.name).api > 1) for (const type of erasable) checkErasure(view, type.name);
    }
  }

  /** @param {import("../boundary.js").Item} item */
  #checkExport(item) {
    const owner = this.#loaded.find((module) => module.boundary.owns(item));
    if (!owner || item.isOptional) return;
    const exported = owner.boundary.exported(item);
    const withholds = exported?.fields && !item.fields?.every((it) => exported.fields?.includes(it));
    if (!exported || withholds) throw new ContractError(`a module imports more of \`${item.module}.${pathOf(item)}\` than its owner exports`);
  }

  /**
   * Whether a module imports from a part's subject, and none owns that. The test then stands in for the owner.
   * @param {Part} part
   */
  isAbsent(part) {
    const isOfSubject = (/** @type {Part} */ it) => it.subject === part.subject && groupOf(it) === groupOf(part);
    return !this.#loaded.some((it) => it.boundary.owns(part)) && this.#loaded.some((it) => it.boundary.imports.some(isOfSubject));
  }

  /** @param {Group} group */
  all(group) {
    return this.#loaded.flatMap((module) => module.all(group));
  }

  /**
   * @param {string} name
   * @param {Group} [group]
   */
  has(name, group) {
    return this.#loaded.some((module) => module.has(name, group));
  }

  /**
   * @param {Group} group
   * @param {string} name
   */
  owner(group, name) {
    const found = this.#loaded.find((module) => module.has(name, group));
    if (found) return found;
    const known = this.all(group).map((it) => it.name).join(", ") || "there are none";
    throw new ContractError(`\`${name}\` is not one of the world's ${group} (${known}): give \`world()\` the module that has it`);
  }

  /**
   * @param {Group} group
   * @param {string} name
   */
  described(group, name) {
    return this.owner(group, name).described(group, name);
  }
}

/**
 * @param {import("../module.js").Described} owner
 * @param {string[]} reserved
 */
function checkRejections(owner, reserved) {
  for (const { name, schema } of owner.rejections) {
    const field = reserved.find((it) => schema.properties?.[it] !== undefined);
    if (field) throw new ContractError(`the rejection \`${name}\` of ${owner.name} has the field \`${field}\`, which is reserved in HTTP answers`);
  }
}
