// Enforces `unique` constraints in the simulated test world.

/** @typedef {{type: string, id: string}} Target */

export class UniqueValues {
  /**
   * The id of the aggregate that holds each unique value. Keyed by aggregate type, `unique` function and value.
   * @type {Map<string, string>}
   */
  #holders = new Map();

  /**
   * Claims the unique values of the states after `decisions`. If another aggregate holds one of them, claims none and
   * returns the name of the `unique` function that produced that value.
   * @param {{after: Target, reply: import("../answer.js").Reply}[]} decisions
   * @returns {string | undefined}
   */
  take(decisions) {
    const changes = decisions.filter(({ reply }) => reply.unique);
    if (changes.length === 0) return undefined;
    const holders = new Map(this.#holders);
    // Release all old values first, so that a value can move between the participants of a transaction.
    for (const { after, reply } of changes) {
      for (const pair of reply.unique.before) {
        if (holders.get(keyOf(after, pair)) === after.id) holders.delete(keyOf(after, pair));
      }
    }
    const last = new Map(changes.map((it) => [`${it.after.type}/${it.after.id}`, it]));
    for (const { after, reply } of last.values()) {
      for (const pair of reply.unique.after.toSorted()) {
        if ((holders.get(keyOf(after, pair)) ?? after.id) !== after.id) return pair[0];
        holders.set(keyOf(after, pair), after.id);
      }
    }
    this.#holders = holders;
    return undefined;
  }

  /**
   * @param {string} type
   * @param {string} name
   * @param {string} value
   */
  holder(type, name, value) {
    return this.#holders.get(keyOf({ type }, [name, value]));
  }

  /** @param {Target} erased */
  release({ type, id }) {
    for (const [key, holder] of this.#holders) {
      if (holder === id && key.startsWith(`${type}/`)) this.#holders.delete(key);
    }
  }
}

/**
 * @param {{type: string}} target
 * @param {[string, string]} pair
 */
function keyOf({ type }, [name, value]) {
  return `${type}/${name}/${value}`;
}
