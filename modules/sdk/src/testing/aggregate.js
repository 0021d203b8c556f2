// given/when/then for one aggregate.

import assert from "node:assert/strict";

import { ContractError, seal, sealObject } from "../../runtime/json.js";
import { asWritten, checkEffects, expectedEffects } from "./effects.js";
import { violation } from "./module.js";

/** @typedef {import("./module.js").LoadedModule} LoadedModule */
/** @typedef {import("../../runtime/runner.js").Event} Event */
/** @typedef {import("../../types/testing.js").Circumstances} Circumstances */
/** @typedef {{type: string, id: string, sequence: number, state: unknown}} Stream */

export class Given {
  #module;
  #stream;

  /**
   * @param {LoadedModule} module
   * @param {Stream} stream
   */
  constructor(module, stream) {
    this.#module = module;
    this.#stream = stream;
  }

  /** What the next step starts from. */
  stream() {
    return this.#stream;
  }

  get state() {
    return this.stream().state;
  }

  /** @param {Event[]} stored */
  given(...stored) {
    const [module, stream] = [this.#module, this.stream()];
    const meta = { id: stream.id, time: 0, principal: null, occurredAt: null };
    const events = stored.flatMap((event, index) => module.read(stream.type, event, { ...meta, sequence: stream.sequence + index + 1 }));
    const state = module.run((runner) => runner.fold(stream.type, stream.state, events, false));
    return new Given(module, { ...stream, sequence: stream.sequence + stored.length, state });
  }

  /**
   * @param {string} command
   * @param {unknown} [body]
   * @param {Circumstances} [circumstances]
   * @returns {Outcome}
   */
  when(command, body, circumstances) {
    const [module, stream] = [this.#module, this.stream()];
    const aggregate = module.aggregate(stream.type);
    // A copy that is not frozen, as a node passes it.
    const sent = JSON.parse(JSON.stringify(sealObject(body, `the body of \`${command}\``)));
    const { isStandard } = module.part(aggregate, "commands", command);
    const invalid = isStandard ? undefined : module.mismatch(aggregate, "commands", command, sent);
    const context = this.#context(circumstances);
    /** @type {Record<string, any>} */
    const reply = invalid ? { invalid } : module.run((runner) => runner.decide(stream.type, stream.state, command, sent, context));
    if (reply.rejection) module.conform(aggregate, "rejections", reply.rejection.code, reply.rejection.fields);
    if (!reply.events) return new Outcome(module, stream, reply);
    for (const event of reply.events) module.conform(aggregate, "events", event.type, event.data);
    checkEffects(module, stream.type, reply.effects);
    // A node replays these events on other members, and quarantines the aggregate if the states differ.
    const replayed = module.run((runner) => runner.fold(stream.type, stream.state, reply.events, false));
    if (JSON.stringify(replayed) !== JSON.stringify(reply.state)) {
      throw new ContractError(`the events of \`${command}\` give another state in a replay: \`evolve\` is not pure`);
    }
    return new Outcome(module, { ...stream, sequence: stream.sequence + reply.events.length, state: reply.state }, reply);
  }

  /** @param {Circumstances} [circumstances] */
  whenErased(circumstances) {
    const [module, { type, state }] = [this.#module, this.stream()];
    if (!module.aggregate(type).isErasable) throw new ContractError(`${type} has no \`erase\`, so it cannot be erased`);
    const reply = module.run((runner) => runner.erase(type, state, this.#context(circumstances)));
    if ("effects" in reply) {
      if (reply.effects.some(({ action }) => action.timer || typeof action.eraseAt?.at === "number")) {
        throw new ContractError("an effect is invalid: an erased aggregate can have no timer");
      }
      checkEffects(module, type, reply.effects);
    }
    return {
      /** @param {unknown[]} effects */
      thenEffects(...effects) {
        if ("refusal" in reply) assert.fail(`expected the erasure to be allowed, but it is refused: ${reply.refusal}`);
        assert.deepEqual(asWritten(reply.effects), expectedEffects(effects));
      },
      /** @param {string} [reason] */
      thenRefused(reason) {
        if (!("refusal" in reply)) assert.fail("expected the erasure to be refused, but it is allowed");
        if (reason !== undefined) assert.equal(reply.refusal, reason);
      },
    };
  }

  /** @param {unknown} state */
  thenState(state) {
    assert.deepEqual(this.state, seal(state, "the expected state"));
    return this;
  }

  /** @param {Circumstances} circumstances */
  #context({ now = 0, principal = null, occurredAt = null } = {}) {
    return { id: this.#stream.id, sequence: this.#stream.sequence, now, principal, occurredAt };
  }
}

class Outcome extends Given {
  #reply;
  /** Whether the command was refused, and no assertion has expected that yet. */
  #isUnexpected;

  /**
   * @param {LoadedModule} module
   * @param {Stream} stream
   * @param {Record<string, any>} reply What `Runner.decide` has returned.
   */
  constructor(module, stream, reply) {
    super(module, stream);
    this.#reply = reply;
    this.#isUnexpected = !reply.events;
  }

  get events() {
    if (!this.#reply.events) this.#fail("to be accepted");
    return this.#reply.events;
  }

  get effects() {
    if (!this.#reply.events) this.#fail("to be accepted");
    return asWritten(this.#reply.effects);
  }

  /**
   * A refusal in the middle of a test must not pass unnoticed.
   * @override
   */
  stream() {
    if (this.#isUnexpected) this.#fail("to be accepted");
    return super.stream();
  }

  /** @param {Event[]} events */
  thenEvents(...events) {
    assert.deepEqual(this.events, expectedEvents(events));
    return this;
  }

  /** @param {unknown[]} effects */
  thenEffects(...effects) {
    assert.deepEqual(this.effects, expectedEffects(effects));
    return this;
  }

  /**
   * @param {string} code
   * @param {unknown} [fields]
   */
  thenRejected(code, fields) {
    const { rejection } = this.#reply;
    if (!rejection || rejection.code !== code) this.#fail(`to be rejected with \`${code}\``);
    if (fields !== undefined) assert.deepEqual(rejection.fields, sealObject(fields, "the expected fields"));
    this.#isUnexpected = false;
    return this;
  }

  /** @param {string} [pointer] */
  thenInvalid(pointer) {
    const { invalid } = this.#reply;
    if (!invalid || (pointer ?? invalid.pointer) !== invalid.pointer) this.#fail(`to be invalid${pointer ? ` at ${pointer}` : ""}`);
    this.#isUnexpected = false;
    return this;
  }

  /** @param {string} expected */
  #fail(expected) {
    const { invalid, rejection, events } = this.#reply;
    let found = `it is accepted with ${JSON.stringify(events)}`;
    if (invalid) found = `its body ${violation(invalid)}`;
    if (rejection) found = `it is rejected with \`${rejection.code}\` ${JSON.stringify(rejection.fields)}: ${rejection.detail}`;
    assert.fail(`expected the command ${expected}, but ${found}`);
  }
}

/** @param {Event[]} events */
export function expectedEvents(events) {
  return events.map(({ type, data }) => ({ type, data: sealObject(data, `the expected event \`${type}\``) }));
}
