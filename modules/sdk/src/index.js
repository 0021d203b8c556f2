// The SDK's runtime code. The `define` functions return their argument unchanged, and exist only so that TypeScript checks
// it against their declarations in `types/`.

export { parseJson } from "../runtime/json.js";

/** @type {<T>(aggregate: T) => T} */
export const defineAggregate = (aggregate) => aggregate;

/** @type {<T>(module: T) => T} */
export const defineModule = (module) => module;

/** @type {<T>(call: T) => T} */
export const defineCall = (call) => call;

/** @type {<T>(aggregates: object, transaction: T) => T} */
export const defineTransaction = (_aggregates, transaction) => transaction;
