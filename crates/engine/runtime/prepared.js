// Looks up once what a command or an event needs at every call.

import { own } from "./json.js";
import { shortcutOf } from "./shortcuts.js";

/** @typedef {import("./reads.js").Hook} Hook */
/** @typedef {import("./shortcuts.js").Shortcut} Shortcut */

/**
 * The `decide` of a command or a transaction.
 * @typedef {object} Decider
 * @property {Record<string, any>} definition
 * @property {Shortcut | undefined} shortcut
 * @property {Hook} decide
 * @property {boolean} takesContext
 */

/**
 * An event type that commands may store.
 * @typedef {object} EventType
 * @property {Record<string, any>} definition
 * @property {string} subject
 * @property {Shortcut | undefined} shortcut
 * @property {Hook} evolve
 * @property {Hook | undefined} effects
 */

/** A function whose parameters have no default and no rest. */
const COUNTED_PARAMETERS = /^(?:[\w$]+\s*=>|[\w$\s]*\([\w$\s,:{}[\]]*\))/;

/** @type {(definition: Record<string, any>, reads: import("./reads.js").Reads) => Decider} */
export function prepareDecider(definition, reads) {
  const source = String(definition.decide);
  const ignoresContext = definition.decide.length < 3 && COUNTED_PARAMETERS.test(source) && !/arguments|eval|native code/.test(source);
  return { definition, shortcut: shortcutOf(definition.schema), decide: reads.checked(definition.decide), takesContext: !ignoresContext };
}

/** An aggregate type. Its parts are prepared at their first use, so that a module loads quickly. */
export class PreparedType {
  /** @type {Record<string, Decider>} */
  commands = Object.create(null);
  /** @type {Record<string, EventType>} */
  events = Object.create(null);

  /**
   * @param {string} name
   * @param {Record<string, any>} definition
   * @param {import("./reads.js").Reads} reads
   */
  constructor(name, definition, reads) {
    this.name = name;
    this.definition = definition;
    this.reads = reads;
  }

  /** @param {string} name */
  prepareCommand(name) {
    return (this.commands[name] = prepareDecider(this.definition.commands[name], this.reads));
  }

  /**
   * @param {string} name
   * @returns {EventType | undefined} `undefined` if the event is not declared, or is retired.
   */
  prepareEvent(name) {
    const definition = own(this.definition.events, name);
    if (definition === undefined || definition.replace !== undefined) return undefined;
    return (this.events[name] = {
      definition,
      subject: `the event \`${name}\``,
      shortcut: shortcutOf(definition.schema),
      evolve: this.reads.checked(definition.evolve),
      effects: definition.effects && this.reads.checked(definition.effects),
    });
  }
}
