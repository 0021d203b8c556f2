// given/when/then for one aggregate.

import assert from "node:assert/strict";

import { seal } from "../../runtime/json.js";
import { Answer } from "./answer.js";
import { decide, erase } from "./decide.js";
import { asWritten, expectedEffects } from "./effects.js";

/** @typedef {import("./module.js").LoadedModule} LoadedModule */
/** @typedef {import("../../runtime/runner.js").Event} Event */
/** @typedef {import("../../types/testing.js").Circumstances} Circumstances */
/** @typedef {import("./decide.js").Stream} Stream */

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

  /** The aggregate's type, id, sequence number and state, from which the next `given` or `when` continues. */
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
    const { after, reply } = decide(this.#module, this.stream(), command, body, circumstances);
    return new Outcome(this.#module, after, reply);
  }

  /** @param {Circumstances} [circumstances] */
  whenErased(circumstances) {
    const reply = erase(this.#module, this.stream(), circumstances);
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

  /** @param {import("../../types/testing.js").Identity} [caller] */
  presented(caller) {
    return this.#module.present(this.stream(), caller);
  }

  /**
   * @param {unknown} expected
   * @param {import("../../types/testing.js").Identity} [caller]
   */
  thenPresented(expected, caller) {
    assert.deepEqual(this.presented(caller), seal(expected, "the expected state"));
    return this;
  }

  /** @param {unknown} state */
  thenState(state) {
    assert.deepEqual(this.state, seal(state, "the expected state"));
    return this;
  }
}

class Outcome extends Given {
  #answer;
  #effects;

  /**
   * @param {LoadedModule} module
   * @param {Stream} stream
   * @param {Record<string, any>} reply What `Runner.decide` has returned.
   */
  constructor(module, stream, reply) {
    super(module, stream);
    this.#answer = new Answer("the command", reply);
    this.#effects = reply.effects;
  }

  get events() {
    return this.#answer.events;
  }

  get effects() {
    this.#answer.thenAccepted();
    return asWritten(this.#effects);
  }

  /** @override */
  stream() {
    this.#answer.checkExpected();
    return super.stream();
  }

  /** @param {Event[]} events */
  thenEvents(...events) {
    this.#answer.thenEvents(...events);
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
    this.#answer.thenRejected(code, fields);
    return this;
  }

  /** @param {string} [pointer] */
  thenInvalid(pointer) {
    this.#answer.thenInvalid(pointer);
    return this;
  }
}
