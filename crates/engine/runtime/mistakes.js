// Collects the mistakes of a module's definition, so that its author learns of all of them at once.

import { ContractError } from "./json.js";

export class Mistakes {
  /** @type {Set<string>} */
  #messages = new Set();

  get messages() {
    return [...this.#messages];
  }

  /** @param {string} message One line for each mistake. */
  add(message) {
    for (const line of message.split("\n")) this.#messages.add(line);
  }

  /**
   * Returns the result of `action`, or notes the mistake that it throws.
   * @template T
   * @param {() => T} action
   * @returns {T | undefined}
   */
  attempt(action) {
    try {
      return action();
    } catch (error) {
      if (!(error instanceof ContractError)) throw error;
      this.add(error.message);
      return undefined;
    }
  }

  throwIfAny() {
    if (this.#messages.size > 0) throw new ContractError(this.messages.join("\n"));
  }
}

/**
 * Runs all actions, and returns their results under the same keys. Throws the mistakes of all that fail.
 * @template {Record<string, () => unknown>} Actions
 * @param {Actions} actions
 * @returns {{[Key in keyof Actions]: ReturnType<Actions[Key]>}}
 */
export function gather(actions) {
  const mistakes = new Mistakes();
  const results = Object.entries(actions).map(([key, action]) => [key, mistakes.attempt(action)]);
  mistakes.throwIfAny();
  return Object.fromEntries(results);
}

/**
 * Asks whether the nearest of the known names was meant, unless none is near.
 * @param {string} name
 * @param {readonly string[]} known
 */
export function suggestion(name, known) {
  let nearest = "";
  let least = Math.max(2, name.length / 3) + 1;
  for (const candidate of known) {
    const distance = editDistance(name.toLowerCase(), candidate.toLowerCase());
    if (distance < least) [nearest, least] = [candidate, distance];
  }
  return nearest && `; did you mean \`${nearest}\`?`;
}

/**
 * The Levenshtein distance.
 * @param {string} from
 * @param {string} to
 */
function editDistance(from, to) {
  let above = Array.from({ length: to.length + 1 }, (_, index) => index);
  for (let row = 0; row < from.length; row++) {
    const costs = [row + 1];
    for (let at = 0; at < to.length; at++) {
      const replaced = Number(above[at]) + (from[row] === to[at] ? 0 : 1);
      costs.push(Math.min(replaced, Number(above[at + 1]) + 1, Number(costs[at]) + 1));
    }
    above = costs;
  }
  return Number(above.at(-1));
}
