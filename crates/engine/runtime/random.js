// Implements `context.uuid()` and `context.randomHex()`. Only `decide` may call them, since `decide` is never replayed.

import { ContractError } from "./json.js";
import { NO_METADATA, withMetadata } from "./metadata.js";

const MAX_BYTES = 1024;

/** @typedef {{uuid?: () => string, randomHex?: (bytes: number) => string}} Fixed */

export class Random {
  /**
   * Generators that a test substitutes.
   * @type {Fixed}
   */
  fixed = {};
  #generate;
  #isDeciding = false;
  /** Non-enumerable, so that a context stays valid JSON. */
  #methods = { uuid: { value: () => this.#uuid() }, randomHex: { value: (/** @type {number} */ bytes) => this.#hex(bytes) } };
  /** For the usual command, which then takes no further call. */
  #withoutMetadata = { ...this.#methods, metadata: NO_METADATA };

  /** @param {(bytes: number) => string} generate Hex digits from the system's secure generator. */
  constructor(generate) {
    this.#generate = generate;
  }

  /**
   * Calls the `decide` of a command or a transaction, with `uuid`, `randomHex` and `metadata` in its context.
   * @param {import("./prepared.js").Decider} decider
   * @param {unknown} state
   * @param {unknown} body
   * @param {{metadata?: import("./metadata.js").Metadata | undefined}} context
   * @returns {unknown}
   */
  decide({ decide, definition, takesContext }, state, body, context) {
    if (!takesContext) return decide.call(definition, state, body, context);
    this.#isDeciding = true;
    try {
      if (context.metadata === undefined) Object.defineProperties(context, this.#withoutMetadata);
      else Object.defineProperties(withMetadata(context), this.#methods);
      return decide.call(definition, state, body, Object.freeze(context));
    } finally {
      this.#isDeciding = false;
    }
  }

  /** A version 4 UUID (RFC 9562). */
  #uuid() {
    this.#checkPlace();
    if (this.fixed.uuid) return this.fixed.uuid();
    const hex = this.#generate(16);
    const variant = "89ab"[parseInt(hex.charAt(16), 16) % 4];
    return `${hex.slice(0, 8)}-${hex.slice(8, 12)}-4${hex.slice(13, 16)}-${variant}${hex.slice(17, 20)}-${hex.slice(20)}`;
  }

  /** @param {number} bytes */
  #hex(bytes) {
    this.#checkPlace();
    if (!Number.isInteger(bytes) || bytes < 1 || bytes > MAX_BYTES) {
      throw new ContractError(`\`randomHex\` takes a whole number of bytes from 1 to ${MAX_BYTES}`);
    }
    return (this.fixed.randomHex ?? this.#generate)(bytes);
  }

  #checkPlace() {
    if (!this.#isDeciding) throw new ContractError("random values are available only in `decide`; store them in the event");
  }
}
