// Runs the functions of a module that `manifest.js` has validated. The node and the SDK's test kit both use this file,
// so that a module behaves the same in a test as in a cluster.

import { droppedField, finishBody } from "./bodies.js";
import { withAnyClock, withClock } from "./clock.js";
import { repeatedConversion } from "./conversions.js";
import { declaredPart } from "./declared.js";
import { doubtfulTimeMessage, hasDoubtfulTime, readEffects } from "./effects.js";
import { ContractError, fields, isPlain, kindOf, own, seal, sealObject, text } from "./json.js";
import { checkEffect } from "./made.js";
import { withMetadata } from "./metadata.js";
import { embeddedMismatch } from "./older.js";
import { PreparedType, prepareDecider } from "./prepared.js";
import { Random } from "./random.js";
import { Reads } from "./reads.js";
import { Tables, layoutOf, storedRow } from "./rows.js";
import { conform, isStandard, validate, violation } from "./schema.js";
import { checkState } from "./states.js";
import { isChangedInPlace, isEqual, isValidData, originalBody, validData } from "./unchanged.js";
import { uniqueChange } from "./unique.js";
import { RUNTIME } from "./version.js";
import { MAX_STATE_BYTES, checkGrowth } from "./weight.js";

/** @typedef {{type: string, data: Record<string, any>, version?: number}} Event */
/**
 * A retired event type has a `replace` function, which turns it into other events. `pins[retired][replacement]` is the
 * version of the replacement event that this function was written to return.
 * @typedef {Event & {meta?: Record<string, any>, pins?: Record<string, Record<string, number>>}} StoredEvent
 */
/** @typedef {{id: string, sequence: number, now: number, principal: string | null, occurredAt: number | null, metadata?: Metadata | undefined}} Context */
/** @typedef {{id: string, time: number, metadata?: Metadata | undefined}} Meta */
/** @typedef {import("./metadata.js").Metadata} Metadata */
/** @typedef {import("./rows.js").Change} Change */
/** @typedef {import("./prepared.js").Decider} Decider */
/** @typedef {import("./prepared.js").EventType} EventType */
/**
 * What a command's schema has done to its body.
 * @typedef {object} Passed
 * @property {unknown} schema
 * @property {unknown} body The body as it was sent, or `undefined` if the schema has overwritten it.
 * @property {unknown} value
 * @property {import("./unchanged.js").ValidData | undefined} valid
 */

const EVENT_KEYS = ["type", "data"];

export class Runner {
  /** `#owner`, `#subject` and `#hook` identify the function that ran last, for error messages. */
  #owner = "";
  #subject = "";
  #hook = "";
  /** The index of the event that is being folded. */
  step = 0;
  /** @type {Record<string, PreparedType>} */
  #types = Object.create(null);
  /** @type {Record<string, Decider>} */
  #transactions = Object.create(null);

  /**
   * Time zone lookups are forbidden in `evolve`. `replaysWithZones` allows them while stored events are replayed.
   * Nodes set it, because a replay must never fail: when the event was new, `evolve` may have succeeded only because a
   * library had cached the zone's offsets during `decide`, and so needed no lookup.
   * @param {Record<string, any>} module
   * @param {(bytes: number) => string} randomHex
   * @param {{replaysWithZones?: boolean, maxStateBytes?: number}} options
   */
  constructor(module, randomHex, { replaysWithZones = false, maxStateBytes = MAX_STATE_BYTES } = {}) {
    /** Whether the module has the rules that a version which an earlier release stored is spared. */
    this.isCurrent = RUNTIME >= 2 && module.api >= 3;
    this.module = module;
    this.random = new Random(randomHex);
    this.reads = new Reads(this.isCurrent ? module : {});
    this.replaysWithZones = replaysWithZones;
    this.maxStateBytes = maxStateBytes;
  }

  /** Names the module function that ran last, for error messages. */
  get place() {
    return `\`${this.#hook}\` of ${this.#owner}${this.#subject && `.${this.#subject}`}`;
  }

  /**
   * @param {string} owner
   * @param {string} subject
   * @param {string} hook
   */
  enter(owner, subject, hook) {
    this.#owner = owner;
    this.#subject = subject;
    this.#hook = hook;
  }

  /** @type {(type: string, name: string) => boolean} */
  hasCommand(type, name) {
    return this.#types[type]?.commands[name] !== undefined || own(own(this.module.aggregates, type)?.commands, name) !== undefined;
  }

  /** @param {string} name */
  transaction(name) {
    return (this.#transactions[name] ??= prepareDecider(this.module.transactions[name], this.reads));
  }

  /**
   * Validates a command, decides it, folds its events and collects their effects.
   * @param {string} type
   * @param {unknown} state Must have been frozen by `seal`.
   * @param {string} name
   * @param {unknown} body
   * @param {Context} context
   * @param {boolean} [trims] As for `readBody`.
   * @returns {Record<string, any>} An object with `invalid`, with `rejection`, or with `events`, `effects` and `state`.
   *   In the last case it also has `unique` if the command changes the aggregate's unique values.
   */
  decide(type, state, name, body, context, trims = false) {
    return withClock(context.now, () => this.#decide(this.#types[type] ?? this.#prepare(type), state, name, body, context, trims));
  }

  /** @param {string} type */
  #prepare(type) {
    return (this.#types[type] = new PreparedType(type, this.module.aggregates[type], this.reads));
  }

  /** @type {(type: PreparedType, earlier: unknown, name: string, body: unknown, context: Context, trims: boolean) => Record<string, any>} */
  #decide(type, earlier, name, body, context, trims) {
    const aggregate = type.definition;
    this.enter(type.name, name, "schema");
    const command = type.commands[name] ?? type.prepareCommand(name);
    let value = command.shortcut?.(body);
    /** @type {Passed} */
    let passed;
    if (value === undefined) {
      const read = passBody(aggregate, command.definition, body, trims);
      if (read.invalid) return read;
      ({ value, passed } = read);
    } else passed = { schema: command.definition.schema, body, value, valid: undefined };
    this.#hook = "decide";
    const outcome = this.random.decide(command, earlier, value, context);
    if (!Array.isArray(outcome)) return { rejection: this.rejection(aggregate, outcome) };
    /** @type {Event[]} */
    const events = [];
    for (let index = 0; index < outcome.length; index++) events[index] = this.#newEvent(type, outcome[index], passed);
    const effects = [];
    let state = earlier;
    for (let index = 0; index < events.length; index++) {
      const { type: eventName, data } = /** @type {Event} */ (events[index]);
      const event = /** @type {EventType} */ (type.events[eventName]);
      this.enter(type.name, eventName, "evolve");
      state = evolved(event.evolve, event.definition, state, data, true, false);
      // Check after each event, because a replay may serialize the state between two events of one command.
      checkGrowth(state, earlier, this.maxStateBytes);
      if (event.effects === undefined) continue;
      this.#hook = "effects";
      const ofEvent = withMetadata({ ...context, sequence: context.sequence + index + 1 }, context.metadata);
      const returned = event.effects.call(event.definition, state, data, Object.freeze(ofEvent));
      if (returned === undefined && !this.isCurrent) continue;
      for (const effect of this.#effects(type.name, returned, index, context.now)) effects.push(effect);
    }
    if (aggregate.state !== undefined && events.length > 0 && this.module.api >= 3) {
      this.enter(type.name, "", "state");
      checkState(aggregate, state, earlier, events, name);
    }
    const unique = aggregate.unique !== undefined && events.length > 0 && uniqueChange(this, type.name, earlier, state, context);
    return unique ? { events, effects, state, unique } : { events, effects, state };
  }

  /**
   * @param {string} type
   * @param {unknown} returned What `effects` or `erase` has returned.
   * @param {number} event
   * @param {number} now
   */
  #effects(type, returned, event, now) {
    const effects = readEffects(returned, event);
    for (const effect of effects) {
      if (hasDoubtfulTime(effect.action, now)) throw new ContractError(doubtfulTimeMessage(effect.action, type));
      if (this.isCurrent) checkEffect(this.module, type, effect);
    }
    return effects;
  }

  /**
   * @param {Record<string, any>} aggregate
   * @param {unknown} outcome
   */
  rejection(aggregate, outcome) {
    if (!isPlain(outcome) || outcome.rejection === undefined) {
      throw new ContractError(`the function must return an array of events or {rejection}, but returned ${kindOf(outcome)}`);
    }
    const { rejection, detail, ...rest } = outcome;
    const code = text(rejection, "`rejection`");
    if (!Object.hasOwn(aggregate.rejections ?? {}, code)) throw new ContractError(`\`${code}\` is not declared in \`rejections\``);
    const subject = `the rejection \`${code}\``;
    const checked = conform(aggregate.rejections[code], rest, subject);
    return { code, detail: text(detail ?? code, "`detail`"), fields: sealObject(checked, subject) };
  }

  /**
   * @param {PreparedType} owner
   * @param {unknown} returned
   * @param {Passed} [passed] Set if a command has made the event. A replay gets none of a command's checks.
   * @returns {Event}
   */
  #newEvent(owner, returned, passed = undefined) {
    const event = fields(returned, "an event", EVENT_KEYS);
    const type = text(event.type, "`type` of an event");
    const prepared = owner.events[type] ?? owner.prepareEvent(type);
    if (prepared === undefined) {
      throw new ContractError(own(owner.definition.events, type) ? `the event \`${type}\` is retired` : `\`${type}\` is not declared in \`events\``);
    }
    const { definition, subject } = prepared;
    const given = event.data ?? {};
    if (passed?.valid !== undefined && isValidData(passed.valid, type, given)) return { type, data: passed.valid.data };
    const plain = passed && prepared.shortcut?.(given);
    if (plain !== undefined) return { type, data: seal(plain, subject, true) };
    const kept = conform(definition.schema, given, subject);
    const data = sealObject(kept, subject, passed !== undefined);
    if (passed === undefined) return { type, data };
    if (!isStandard(definition.schema)) {
      const mismatch = embeddedMismatch(definition.schema, data);
      if (mismatch) throw violation(subject, mismatch);
    } else if (passed.body === undefined || !isEqual(given, data, false)) {
      this.#checkChanges(definition.schema, `${subject} of ${this.#owner}`, { given, kept, data }, passed);
    }
    return { type, data };
  }

  /**
   * Throws if an event's schema has dropped a field, or has converted a value for the second time.
   * @param {unknown} schema
   * @param {string} subject
   * @param {{given: unknown, kept: unknown, data: unknown}} event Its data from `decide`, from the schema, and sealed.
   * @param {Passed} passed
   */
  #checkChanges(schema, subject, { given, kept, data }, passed) {
    const dropped = droppedField(schema, given, kept);
    if (dropped !== undefined) throw new ContractError(`the schema of ${subject} drops ${dropped}; declare the field, or leave it out in \`decide\``);
    // An older module may rightly convert a value in the event's schema alone.
    if (this.module.api < 3 && repeatedConversion(passed.schema, subject, passed.body, passed.value) === undefined) return;
    const converted = repeatedConversion(schema, subject, passed.body === undefined ? undefined : given, data);
    if (converted !== undefined) throw new ContractError(converted);
  }

  /**
   * Upcasts a stored event to this module version. A missing `version` means the current one.
   * @param {string} type
   * @param {StoredEvent} stored
   * @param {string[]} [replaced] The retired events already replaced on the way to `stored`, to detect cycles.
   * @returns {Event[]}
   */
  upcast(type, stored, replaced) {
    const aggregate = this.module.aggregates[type];
    if (aggregate.events[stored.type].replace === undefined) return [{ type: stored.type, data: this.#currentData(type, stored) }];
    if (replaced?.includes(stored.type)) throw new ContractError(`the event \`${stored.type}\` is retired, but its \`replace\` function leads back to the same event`);
    return this.replacement(type, stored).flatMap(({ type: name, data, version: stated }) => {
      this.enter(type, stored.type, "replace");
      const definition = own(aggregate.events, name);
      const current = definition?.version ?? 1;
      const version = stated ?? own(own(stored.pins, stored.type), name) ?? current;
      if (!Number.isInteger(version) || version < 1 || version > current) throw new ContractError(`the event \`${name}\` has no version ${version}`);
      if (version === current && definition?.replace === undefined) {
        return [withClock(stored.meta?.time ?? 0, () => this.#newEvent(this.#types[type] ?? this.#prepare(type), { type: name, data }))];
      }
      return this.upcast(type, { ...stored, type: name, data, version }, [...(replaced ?? []), stored.type]);
    });
  }

  /**
   * Runs a retired event's `replace`, without upcasting the result.
   * @param {string} type
   * @param {StoredEvent} stored
   * @returns {Event[]}
   */
  replacement(type, stored) {
    const data = this.#currentData(type, stored);
    this.enter(type, stored.type, "replace");
    const parts = withClock(null, () => this.module.aggregates[type].events[stored.type].replace(data, stored.meta));
    if (!Array.isArray(parts)) throw new ContractError(`the function must return an array of events, but returned ${kindOf(parts)}`);
    return parts.map((returned) => {
      const part = fields(returned, "an event", [...EVENT_KEYS, "version"]);
      return { type: text(part.type, "`type` of an event"), data: part.data ?? {}, version: part.version };
    });
  }

  /**
   * An event's data after its upcasters.
   * @param {string} type
   * @param {StoredEvent} stored
   * @returns {Record<string, any>}
   */
  #currentData(type, stored) {
    const definition = this.module.aggregates[type].events[stored.type];
    const current = definition.version ?? 1;
    this.enter(type, stored.type, "data");
    let data = seal(stored.data, "the event");
    if (stored.meta !== undefined) withMetadata(stored.meta);
    for (let version = stored.version ?? current; version < current; version++) {
      this.enter(type, stored.type, `upcast[${version}]`);
      const next = withClock(null, () => definition.upcast[version](data, stored.meta));
      if (next === undefined) throw new ContractError("the function must return the event's data, but returned undefined");
      data = sealObject(next, "the result");
    }
    return data;
  }

  /**
   * @param {string} type
   * @param {unknown} state Must have been frozen by `seal`.
   * @param {Event[]} events
   * @param {boolean} reconsiders Whether to recompute each event's data with its `reconsider` function, if it has one.
   * @param {() => boolean} nextEvent Returns whether there is time for another event. If not, the fold stops early, and
   *   `this.step` is the number of events folded.
   */
  fold(type, state, events, reconsiders, nextEvent = () => true) {
    for (this.step = 0; this.step < events.length && (this.step === 0 || nextEvent()); this.step++) {
      const parts = this.upcast(type, /** @type {Event} */ (events[this.step]));
      for (let at = 0; at < parts.length; at++) {
        const { type: name, data: recorded } = /** @type {Event} */ (parts[at]);
        let data = recorded;
        const definition = this.module.aggregates[type].events[name];
        if (reconsiders && definition.reconsider !== undefined) {
          this.enter(type, name, "reconsider");
          data = sealObject(withAnyClock(() => definition.reconsider(state, data)) ?? data, "the result");
        }
        this.enter(type, name, "evolve");
        state = evolved(definition.evolve, definition, state, data, false, this.replaysWithZones);
      }
    }
    return state;
  }

  /**
   * @param {string} type
   * @param {unknown} state Must have been frozen by `seal`.
   * @param {Context} context
   * @returns {{refusal: string} | {effects: ReturnType<typeof readEffects>}}
   */
  erase(type, state, context) {
    this.enter(type, "", "erase");
    const outcome = withClock(context.now, () => this.module.aggregates[type].erase(state, Object.freeze(withMetadata(context))));
    if (isPlain(outcome) && outcome.rejection !== undefined) return { refusal: text(outcome.detail ?? outcome.rejection, "`rejection`") };
    // Treating `undefined` as no effects would erase the aggregate if the author of `erase` forgot a `return`.
    if (outcome === undefined) throw new ContractError("the function must return an array of effects or {rejection}, but returned undefined");
    return { effects: this.#effects(type, outcome, 0, context.now) };
  }

  /**
   * Runs the aggregate type's `present` function, which returns the state as `caller` may see it.
   * @param {string} type
   * @param {unknown} state Must have been frozen by `seal`.
   * @param {object} caller
   * @returns {unknown}
   */
  present(type, state, caller) {
    const aggregate = this.module.aggregates[type];
    this.enter(type, "", "present");
    const result = aggregate.present(state, caller);
    if (result === undefined) throw new ContractError("the function must return the state as the caller may see it, but returned undefined");
    const schema = aggregate.presented;
    const sealed = seal(conform(schema, result, "the result"), "the result");
    return !schema || schema["~standard"] ? sealed : seal(declaredPart(schema, sealed), "the result");
  }

  /**
   * Runs a view's handlers on a batch of events. Once an event reads a row that is not in `known`, later events run
   * only to find more rows to load, which are returned in `needs`. If a handler throws, the error is rethrown only if
   * the batch has a single event. Otherwise the result has `failed`, unless an earlier event already needs a row.
   * @param {string} name
   * @param {{type: string, parts: Event[], meta: Meta}[]} events `parts` is empty if the aggregate was erased.
   * @param {[unknown, unknown][]} known The rows loaded so far, as `[address, row]`. `row` is `null` if the store has
   *   no row at that address.
   * @param {() => boolean} nextEvent
   * @returns {{done: Change[][], needs: [number, unknown][], failed?: true}}
   */
  project(name, events, known, nextEvent) {
    const view = this.module.views[name];
    const tables = new Tables(view, this.module.api);
    const rows = tables.open(view, known);
    const owner = `the view ${name}`;
    /** @type {Change[][]} */
    const done = [];
    /** @type {[number, unknown][]} */
    const needs = [];
    for (let index = 0; index < events.length && (index === 0 || nextEvent()); index++) {
      const { type, parts, meta } = /** @type {(typeof events)[number]} */ (events[index]);
      withMetadata(meta);
      tables.begin(meta.id);
      try {
        for (let at = 0; at === 0 || at < parts.length; at++) {
          const part = parts[at];
          if (events.length === 1) this.enter(owner, "", part ? `on.${type}.${part.type}` : `onErased.${type}`);
          const handle = () => (part ? view.on[type][part.type](part.data, meta, rows) : view.onErased[type](meta, rows));
          const result = withClock(meta.time, handle);
          if (result instanceof Promise) throw new ContractError("it returned a promise, but view handlers must be synchronous");
          tables.endHandler();
        }
      } catch (error) {
        if (!tables.missing && events.length === 1) throw error;
        if (!tables.missing && needs.length === 0) return { done, needs, failed: true };
        for (const address of tables.missing ?? []) needs.push([index, address]);
        tables.undo();
        continue;
      }
      if (needs.length === 0) done.push(tables.changes);
    }
    return { done, needs };
  }

  /**
   * Runs a view's `row` on a state.
   * @param {string} name
   * @param {unknown} state Must have been frozen by `seal`.
   * @param {Meta} meta
   * @returns {Record<string, unknown> | null}
   */
  row(name, state, meta) {
    const view = this.module.views[name];
    this.enter(`the view ${name}`, "", "row");
    const row = withClock(meta.time, () => view.row(state, withMetadata(meta)));
    if (row === null) return null;
    // Treating `undefined` as null would silently empty the view if the author of `row` forgot a `return`.
    if (row === undefined) throw new ContractError("the function must return a row or null, but returned undefined");
    return { [view.key]: meta.id, ...storedRow(row, layoutOf(view).nullable, this.module.api) };
  }

  /**
   * @param {string} name
   * @param {string} type
   * @param {Event | null} event `null` for the aggregate's erasure.
   * @param {Meta} meta
   * @param {unknown} state
   * @returns {Event | null}
   */
  publish(name, type, event, meta, state) {
    return withClock(meta.time, () => this.#publish(name, type, event, withMetadata(meta), state));
  }

  /** @type {Runner["publish"]} */
  #publish(name, type, event, meta, state) {
    const publication = this.module.publications[name];
    this.enter(`the publication ${name}`, "", event ? `on.${type}.${event.type}` : `onErased.${type}`);
    const result = event ? publication.on[type][event.type](event.data, meta, state) : publication.onErased[type](meta);
    if (result === null) return null;
    // Treating `undefined` as null would silently lose messages if the author of the handler forgot a `return`.
    if (result === undefined) throw new ContractError("the function must return an event or null, but returned undefined");
    const mapped = fields(result, "a public event", EVENT_KEYS);
    const publicType = text(mapped.type, "`type` of a public event");
    if (!Object.hasOwn(publication.events ?? {}, publicType)) throw new ContractError(`\`${publicType}\` is not declared in \`events\``);
    const subject = `the public event \`${publicType}\``;
    return { type: publicType, data: sealObject(conform(publication.events[publicType], mapped.data ?? {}, subject), subject) };
  }
}

/**
 * Runs an event's `evolve`, and seals the next state.
 * @type {(evolve: Function, definition: object, state: unknown, data: unknown, isNew: boolean, allowsZones: boolean) => unknown}
 */
function evolved(evolve, definition, state, data, isNew, allowsZones) {
  const next = withClock(null, () => evolve.call(definition, state, data), allowsZones);
  if (next === undefined) throw new ContractError("the function must return the next state, but returned undefined");
  return seal(next, "the state", isNew);
}

/**
 * Passes a command's body through its schema.
 * @param {Record<string, any>} aggregate
 * @param {Record<string, any>} command
 * @param {unknown} body
 * @param {boolean} trims
 * @returns {{value: unknown, passed: Passed, invalid?: undefined} | {invalid: import("./schema.js").Mismatch}}
 */
function passBody(aggregate, command, body, trims) {
  const original = originalBody(aggregate, command, body);
  const checked = validate(command.schema, body);
  if (checked.invalid) return checked;
  const valid = original && validData(original, checked.value);
  const isInPlace = original !== undefined && valid === undefined && isChangedInPlace(original, body);
  const read = valid ? checked : finishBody(command.schema, body, checked.value, trims);
  if (read.invalid) return read;
  return { value: read.value, passed: { schema: command.schema, body: isInPlace ? undefined : body, value: checked.value, valid } };
}
