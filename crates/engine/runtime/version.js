// The runtime that a module runs under. A stored version keeps the one that it was deployed under, so an engine replaces
// this file with one that has the version's number.

/**
 * 1 is the runtime of the releases up to 0.6.0. Whatever would change a history, or stop correct code, needs a new one.
 * @type {number}
 */
export const RUNTIME = 2;
