// Assertions on whether a request was accepted, rejected or invalid.

import assert from "node:assert/strict";

import { sealObject } from "../../runtime/json.js";
import { violation } from "./json-schema.js";

/** @typedef {import("../../runtime/runner.js").Event} Event */
/** @typedef {Record<string, any>} Reply Like the result of `Runner.decide`: has `events`, `rejection` or `invalid`. */

export class Answer {
  #subject;
  #reply;
  /** Whether the request was refused, and no assertion has expected that yet. */
  #isUnexpected;

  /**
   * @param {string} subject
   * @param {Reply} reply
   */
  constructor(subject, reply) {
    this.#subject = subject;
    this.#reply = reply;
    this.#isUnexpected = !reply.events;
  }

  /** @returns {Event[]} */
  get events() {
    return this.thenAccepted().#reply.events;
  }

  /** @returns {string | null} */
  get rejection() {
    this.#isUnexpected = false;
    return this.#reply.invalid ? "malformed-body" : (this.#reply.rejection?.code ?? null);
  }

  /** Fails the test if the request was refused and no assertion expected that. */
  checkExpected() {
    if (this.#isUnexpected) this.thenAccepted();
  }

  thenAccepted() {
    if (!this.#reply.events) this.#fail("to be accepted");
    return this;
  }

  /** @param {Event[]} events */
  thenEvents(...events) {
    assert.deepEqual(this.events, expectedEvents(events));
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
    assert.fail(`expected ${this.#subject} ${expected}, but ${found}`);
  }
}

/**
 * A rejection by the node rather than by the module.
 * @param {string} code
 * @param {string} detail
 * @returns {Reply}
 */
export function rejected(code, detail, fields = {}) {
  return { rejection: { code, detail, fields } };
}

/** @param {Event[]} events */
export function expectedEvents(events) {
  return events.map(({ type, data }) => ({ type, data: sealObject(data, `the expected event \`${type}\``) }));
}
