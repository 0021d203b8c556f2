// Stands in for the owners that a test `World` lacks: the test answers what the modules send to their imports.

import { ContractError } from "../../../runtime/json.js";
import { pathOf } from "../boundary.js";

/** @typedef {import("../boundary.js").Part} Part */
/** @typedef {{id?: string, body: unknown}} Request */
/** @typedef {(request: Request) => import("./dispatcher.js").Delivered | undefined} Handler */

export class Answers {
  /** @type {Map<string, {handler?: Handler, requests: Request[]}>} */
  #imports = new Map();

  /** @param {Part} part */
  get(part) {
    const found = this.#imports.get(pathOf(part)) ?? { requests: [] };
    this.#imports.set(pathOf(part), found);
    return found;
  }

  /**
   * @param {Part} part
   * @param {Request} request
   * @returns {import("./dispatcher.js").Delivered}
   */
  deliver(part, request) {
    const { handler, requests } = this.get(part);
    if (!handler) throw new ContractError(`the world lacks the owner of \`${pathOf(part)}\`: give \`world()\` that module, or answer for it with \`.answer(...)\``);
    requests.push(request);
    return handler(request) ?? {};
  }
}
