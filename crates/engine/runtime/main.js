// Handles the node's JSON requests to one module. `actors/src/modules/request.rs` is the Rust side.

import { checkEffects, decideCommands } from "./ahead.js";
import { droppedField, earlyMismatch, readBody } from "./bodies.js";
import { buildRequest, readResponse } from "./calls.js";
import { UNDECLARED } from "./changes.js";
import { withClock } from "./clock.js";
import { consume, readRecord, receive } from "./inboxes.js";
import { isPlain, native, seal } from "./json.js";
import { load } from "./load.js";
import { Runner } from "./runner.js";
import { certainMismatch, convertedTexts, validate } from "./schema.js";
import { addedViolation } from "./states.js";
import { participants, transact } from "./transactions.js";
import { uniqueValues } from "./unique.js";

/**
 * Caches large aggregate states, so that they need not be serialized for every command. The key is a token, which is a
 * number that the node assigns. The oldest entry is evicted first.
 */
class StateCache {
  /** @type {Map<number, {state: unknown, bytes: number, previous: number | undefined}>} */
  #entries = new Map();
  #bytes = 0;
  /** The key of the last evicted state. Keys only increase, so the node can tell which states it must resend. */
  evicted = 0;

  /** @param {number} capacity */
  constructor(capacity) {
    this.capacity = capacity;
  }

  /** @param {number} token */
  get(token) {
    return this.#entries.get(token);
  }

  /** @param {number} token */
  delete(token) {
    this.#bytes -= this.#entries.get(token)?.bytes ?? 0;
    this.#entries.delete(token);
  }

  /**
   * @param {number} keep
   * @param {unknown} state
   * @param {number} [previous] The token of the state that this one was folded from, if that stays cached.
   */
  set(keep, state, previous) {
    // The state was sealed (checked and frozen) during this call, so `largestBytes` is an upper bound on its size. A
    // state that is larger than the cache evicts all others.
    const bytes = Math.min(native.largestBytes?.() ?? 0, this.capacity);
    this.#entries.set(keep, { state, bytes, previous });
    this.#bytes += bytes;
    if (this.#bytes <= this.capacity) return;
    for (const token of this.#entries.keys()) {
      if (this.#bytes <= this.capacity) break;
      this.delete(token);
      this.evicted = token;
    }
  }
}

const NOT_CACHED = { notCached: true };
/** The step of a failure in a transaction's own functions. Must match `actors/src/modules/transactions.rs`. */
const OWN_STEP = 1;

// Save the built-in JSON functions, to detect whether a module overrides them. If it does, `native.read` and
// `native.write` must not be used: they would bypass the overrides, and could change the results of a replay.
const { parse, stringify } = JSON;

/** @param {string} input */
function read(input) {
  const sealed = JSON.parse === parse && native.read?.(input);
  if (sealed) return sealed;
  const request = JSON.parse(input);
  if (request.state !== undefined && request.op !== "publish") request.state = seal(request.state, "the state");
  return request;
}

/** @param {object} reply */
function write(reply) {
  return (JSON.stringify === stringify && native.write?.(reply)) || JSON.stringify(reply);
}

/**
 * @param {unknown} definition The default export.
 * @param {number} cacheBytes
 * @param {number} maxStateBytes
 * @param {() => boolean} nextEvent Resets the CPU limit, and returns whether the call has time for another event.
 * @param {(bytes: number) => string} randomHex
 */
export function start(definition, cacheBytes, maxStateBytes, nextEvent, randomHex) {
  const { module, manifest: described } = load(definition);
  const manifest = JSON.stringify(described);
  const runner = new Runner(module, randomHex, { replaysWithZones: true, maxStateBytes });
  const cache = new StateCache(cacheBytes);
  /** @type {(name: string, hook: string) => Record<string, any>} */
  const enterCall = (name, hook) => {
    runner.enter(`the call ${name}`, "", hook);
    return module.calls[name];
  };
  /** @type {(request: any) => any} */
  const held = (request) => (request.token === undefined ? request : cache.get(request.token));

  /** @type {Record<string, (request: any) => object>} */
  const operations = {
    decide(request) {
      const { type, token, since, keep, command, body, context, trims } = request;
      const before = held(request);
      if (!before) return NOT_CACHED;
      if (since !== undefined) {
        // Overwrite the state in place, so that the earlier one can be freed.
        before.state = runner.fold(type, before.state, since, false, nextEvent);
        if (runner.step < since.length || !nextEvent()) return NOT_CACHED;
        since.length = 0;
      }
      const reply = runner.decide(type, before.state, command, body, context, trims);
      checkEffects(runner, type, reply.effects, nextEvent);
      if (keep === undefined) return reply;
      if (reply.events?.length) {
        cache.delete(token);
        cache.set(keep, reply.state);
      } else if (token === undefined) cache.set(keep, before.state);
      return { ...reply, state: undefined, evicted: cache.evicted };
    },
    cached: ({ token }) => cache.get(token) ?? NOT_CACHED,
    fold: ({ type, state, events, reconsiders }) => ({ state: runner.fold(type, state, events, reconsiders, nextEvent), count: runner.step }),
    keep(request) {
      const { type, token, keep, events } = request;
      const before = held(request);
      if (!before) return NOT_CACHED;
      const state = runner.fold(type, before.state, events, false, nextEvent);
      // One earlier state stays, for the readers that are a step behind.
      cache.delete(before.previous);
      if (runner.step === events.length) cache.set(keep, state, token);
      return { count: runner.step };
    },
    fields(request) {
      const state = held(request)?.state;
      if (!isPlain(state)) return NOT_CACHED;
      const names = /** @type {string[]} */ (request.names).filter((name) => Object.hasOwn(state, name));
      return { fields: Object.fromEntries(names.map((name) => [name, state[name]])) };
    },
    erase: ({ type, state, context }) => runner.erase(type, state, context),
    unique: ({ type, state, id }) => uniqueValues(runner, type, state, id),
    present(request) {
      const found = held(request);
      return found ? { presented: runner.present(request.type, found.state, { id: request.id, ...request.identity }) } : NOT_CACHED;
    },
    participants: ({ transaction, body, now, invalid }) => participants(runner, transaction, body, now, invalid),
    transact({ transaction, states, tokens, body, context, targets, trims }) {
      if (tokens !== undefined) {
        const found = /** @type {(number | null)[]} */ (tokens).map((token, at) => (token === null ? { state: states[at] } : cache.get(token)));
        if (found.includes(undefined)) return NOT_CACHED;
        states = found.map((it) => it?.state);
      } else states = states.slice();
      // The transaction's `decide` gets `context.sequences`, and may change it.
      const { now, principal, occurredAt, metadata } = context;
      const untouched = { now, principal, occurredAt, metadata, sequences: context.sequences.slice() };
      runner.step = OWN_STEP;
      const reply = transact(runner, transaction, states, body, context, trims);
      if (targets === undefined || reply.commands === undefined) return reply;
      runner.step = 0;
      reply.decisions = decideCommands(runner, reply.commands, targets, states, untouched, nextEvent);
      return reply;
    },
    receive: ({ inbox, json, headers, defaultId }) => receive(runner, inbox, json, headers, defaultId),
    consume: ({ inbox, record, headers, defaultId }) => consume(runner, inbox, readRecord(record), headers, defaultId),
    upcast: ({ type, event }) => ({ events: runner.upcast(type, event) }),
    replace: ({ type, event }) => runner.replacement(type, event),
    check({ type, kind, name, data, now, trims }) {
      runner.enter(type, name, "schema");
      const { schema } = module.aggregates[type][kind][name];
      if (now === null) return { invalid: earlyMismatch(schema, data, trims) };
      if (kind === "commands") return { invalid: withClock(now, () => readBody(schema, data, trims)).invalid };
      const checkAt = (/** @type {number} */ time) => withClock(time, () => validate(schema, data));
      let checked = checkAt(now);
      // A schema may depend on the current time, but an imported event happened in the past. So if the event is
      // invalid now, check it again with the clock set to the epoch.
      if (checked.invalid) checked = checkAt(0);
      if (checked.invalid) return checked;
      const pointer = droppedField(schema, data, checked.value);
      return pointer === undefined ? { data: seal(checked.value, "the event") } : { invalid: { pointer, detail: UNDECLARED } };
    },
    replayed({ type, state, earlier }) {
      runner.enter(type, "", "state");
      const schema = module.aggregates[type].state;
      return { invalid: runner.isCurrent && schema !== undefined ? addedViolation(schema, state, earlier) : undefined };
    },
    convert({ type, name, body, fields, now }) {
      if (type === null) runner.enter(`the transaction ${name}`, "", "schema");
      else runner.enter(type, name, "schema");
      const { schema } = type === null ? module.transactions[name] : module.aggregates[type].commands[name];
      return { texts: withClock(now, () => convertedTexts(schema, body, fields)) };
    },
    input: ({ call, body }) => ({ invalid: certainMismatch(enterCall(call, "schema").schema, body) }),
    prepare: ({ call, body, key, time }) => buildRequest(enterCall(call, "request"), body, key, time),
    interpret: ({ call, body, reply, time }) => readResponse(enterCall(call, "response"), body, reply, time),
    project: ({ view, events, rows }) => runner.project(view, events, rows, nextEvent),
    row(request) {
      const found = held(request);
      return found ? { row: runner.row(request.view, found.state, request.meta) } : NOT_CACHED;
    },
    publish(request) {
      const { publication, type, event, meta, token } = request;
      const found = held(request);
      if (!found) return NOT_CACHED;
      try {
        return { event: runner.publish(publication, type, event, meta, found.state) };
      } catch (error) {
        if (token === undefined) throw error;
        // The mapping may have tried to change the frozen state. The node then sends a copy, which is not frozen.
        return NOT_CACHED;
      }
    },
  };

  let isReading = false;
  return {
    manifest,
    initialStates: described.aggregates.map((/** @type {{initial: string}} */ it) => it.initial).join(),
    /** @param {string} input */
    call(input) {
      runner.step = 0;
      isReading = true;
      const request = read(input);
      isReading = false;
      nextEvent();
      const operation = /** @type {(request: any) => object} */ (operations[request.op]);
      return write(withClock(null, () => operation(request)));
    },
    place: () => (isReading ? "the module's input" : runner.place),
    step: () => runner.step,
  };
}
