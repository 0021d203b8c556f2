// Builds the record that a source hands to an inbox, as `crates/inbox/src/source_message.rs` does.

import { TextDecoder, TextEncoder } from "node:util";

/** @typedef {import("../../../runtime/inboxes.js").BrokerRecord<Uint8Array>} BrokerRecord */
/** @typedef {Partial<import("../../../runtime/inboxes.js").BrokerRecord<Uint8Array | string>>} TestRecord */

const HEADER_NAME = /^[\w!#$%&'*+.^`|~-]+$/;
/** HTTP allows no control characters but the tab. */
const HEADER_VALUE = /^[\t -~\u0080-\uffff]*$/;

/**
 * @param {TestRecord} given
 * @param {number} nextOffset
 * @param {number} now
 * @returns {BrokerRecord}
 */
export function completeRecord(given, nextOffset, now) {
  const { key = null, value = null, headers = [], topic = "test", partition = 0, offset = nextOffset, time = now } = given;
  return { key: bytesOf(key), value: bytesOf(value), headers: headers.map(([name, it]) => [name, bytesOf(it)]), topic, partition, offset, time };
}

/**
 * The headers for `id` and `map`: those that are text, and the record's key and place.
 * @param {BrokerRecord} record
 * @returns {[string, string][]}
 */
export function textHeaders({ key, headers, topic, partition, offset }) {
  /** @type {Map<string, string>} */
  const found = new Map();
  for (const [name, bytes] of headers) {
    const [lower, text] = [name.toLowerCase(), textOf(bytes)];
    if (text === undefined || !HEADER_NAME.test(name) || !HEADER_VALUE.test(text)) continue;
    found.set(lower, found.has(lower) ? `${found.get(lower)}, ${text}` : text);
  }
  for (const [name, value] of Object.entries({ key: textOf(key), topic, partition, offset })) {
    if (value === undefined) found.delete(`phalanx-${name}`);
    else found.set(`phalanx-${name}`, String(value));
  }
  return [...found];
}

/**
 * Copies the bytes, so that they fill their `buffer` as they do on a node. A Node.js `Buffer` may share its own.
 * @param {Uint8Array | string | null} value
 */
function bytesOf(value) {
  if (value === null) return null;
  return new Uint8Array(typeof value === "string" ? new TextEncoder().encode(value) : value);
}

/**
 * @param {Uint8Array | null} bytes
 * @returns {string | undefined} Nothing unless the bytes are UTF-8.
 */
function textOf(bytes) {
  try {
    return bytes === null ? undefined : new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return undefined;
  }
}
