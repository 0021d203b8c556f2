// The metadata of a command. `crates/core/src/api/metadata.rs` is the Rust side, and has the same limits.

import { ContractError, isPlain, kindOf, text } from "./json.js";

/** @typedef {Readonly<Record<string, string>>} Metadata */

const MAX_KEYS = 16;
const MAX_BYTES = 1024;

/** The property of a command without metadata. The node then sends none. */
export const NO_METADATA = { value: Object.freeze({}), enumerable: false };

/**
 * Gives a context or a `meta` its `metadata`. That is not enumerable, so that code which copies the whole object into an
 * event, a row or a message does not copy the sender's text along.
 * @template {{metadata?: Metadata | undefined}} T
 * @param {T} holder
 * @param {Metadata | undefined} metadata
 * @returns {T}
 */
export function withMetadata(holder, metadata = holder.metadata) {
  return Object.defineProperty(holder, "metadata", metadata === undefined ? NO_METADATA : { value: Object.freeze(metadata), enumerable: false });
}

/**
 * Copies metadata with its keys in order, as the node keeps them.
 * @param {unknown} given
 * @returns {Metadata}
 */
export function readMetadata(given) {
  if (!isPlain(given)) throw new ContractError(`\`metadata\` must be an object, but is ${kindOf(given)}`);
  const keys = Object.keys(given).filter((key) => given[key] !== undefined);
  return Object.fromEntries(keys.sort().map((key) => [key, text(given[key], "a value of `metadata`")]));
}

/**
 * Why the node would refuse metadata, if it would.
 * @param {Metadata} metadata
 * @returns {string | undefined}
 */
export function metadataRefusal(metadata) {
  const entries = Object.entries(metadata);
  if (entries.length > MAX_KEYS) return `the metadata has more than ${MAX_KEYS} keys`;
  let bytes = 0;
  for (const [key, value] of entries) {
    if (!/^[a-z0-9]{1,16}$/.test(key)) return "a key of the metadata must be 1 to 16 characters from a-z and 0-9";
    bytes += key.length + encodeURIComponent(value).replace(/%../g, "%").length;
    if (bytes > MAX_BYTES) return `the metadata's keys and values have more than ${MAX_BYTES} bytes`;
    if (/\p{Cc}/u.test(value)) return `the metadata's \`${key}\` has a control character`;
  }
  return undefined;
}
