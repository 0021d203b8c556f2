// Helpers for `src/values.rs`. Unused by the SDK.

import { visit } from "./json.js";

export { checkKey, native, shallowCopy, visit, within } from "./json.js";

export const { preventExtensions } = Object;

/**
 * Throws for a string that JSON cannot hold.
 * @param {string} text
 */
export function checkedLength(text) {
  return text.isWellFormed() ? text.length : visit(text, 0);
}
