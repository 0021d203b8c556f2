// The SDK's runtime code: identity functions that exist for their types in `types/`.

/** @type {<T>(aggregate: T) => T} */
export const defineAggregate = (aggregate) => aggregate;

/** @type {<T>(module: T) => T} */
export const defineModule = (module) => module;

/** @type {<T>(call: T) => T} */
export const defineCall = (call) => call;

/** @type {<T>(aggregates: object, transaction: T) => T} */
export const defineTransaction = (_aggregates, transaction) => transaction;
