// Helpers for `src/values.rs`. Unused by the SDK.

export { checkKey, native, shallowCopy, visit, within } from "./json.js";

export const { preventExtensions } = Object;
export const { isWellFormed } = String.prototype;
export const arrayIterator = Array.prototype[Symbol.iterator];
