// Runs `decode`, `id` and `map` of a module's inboxes. `actors/src/modules/inboxes.rs` is the Rust side.

import { ContractError, fields, isPlain, kindOf, parseExactly, parseJson, pointerTo, text } from "./json.js";
import { checkMade } from "./made.js";
import { metadataRefusal, readMetadata } from "./metadata.js";
import { SEND_KEYS, isId, readSend, readTransaction } from "./sends.js";
import { VALUE_TAKEN } from "./unique.js";

/** @typedef {import("./runner.js").Runner} Runner */
/** @typedef {import("./sends.js").Send & {retryable: string[] | null, metadata?: import("./metadata.js").Metadata}} InboxSend */
/** @typedef {{refusal: string} | {id: string | null, commands: InboxSend[]}} Mapped */
/**
 * @template Bytes
 * @typedef {object} BrokerRecord
 * @property {Bytes | null} key
 * @property {Bytes | null} value
 * @property {(readonly [string, Bytes | null])[]} headers
 * @property {string} topic
 * @property {number} partition
 * @property {number} offset
 * @property {number | null} time
 */

/** The attributes of a decoded CloudEvent that the node uses. */
const ATTRIBUTES = ["source", "id", "type", "time", "occurredat", "traceparent", "sequence"];

/**
 * @param {Runner} runner
 * @param {string} name
 * @param {string} json The request's body, or a CloudEvent.
 * @param {Record<string, string>} headers
 * @param {string} [defaultId] The broker message's id, which is used if the inbox's `id` function finds none.
 * @returns {Mapped} `id` is null if the inbox has no `id` function. The CloudEvent's own id is then used.
 */
export function receive(runner, name, json, headers, defaultId) {
  const inbox = runner.module.inboxes[name];
  runner.enter(`the inbox ${name}`, "", inbox.id ? "id" : "map");
  return mapBody(runner, name, parseExactly(json), headers, defaultId);
}

/**
 * Decodes a source's record, and maps the result.
 * @param {Runner} runner
 * @param {string} name
 * @param {BrokerRecord<Uint8Array>} record
 * @param {Record<string, string>} headers
 * @param {string} defaultId
 * @returns {{ignored: true} | (Mapped & {attributes?: Record<string, string>})} `attributes` is set if the inbox has
 * no `id` function and `decode` has returned a CloudEvent, whose `source` and `id` then identify it.
 */
export function consume(runner, name, record, headers, defaultId) {
  const inbox = runner.module.inboxes[name];
  runner.enter(`the inbox ${name}`, "", "decode");
  const body = inbox.decode(Object.defineProperty({ ...record }, "parseJson", { value: parseJson }));
  if (body === undefined) return { ignored: true };
  if (body instanceof Promise) throw new ContractError("the function must not be async");
  const rounded = unsafeInteger(body, new Set());
  if (rounded !== undefined) {
    throw new ContractError(`the result has an integer beyond 2^53${rounded && ` at ${rounded}`}, which may be rounded; read JSON with \`parseJson\`, or return a string`);
  }
  const attributes = !inbox.id && isPlain(body) && body.specversion !== undefined ? attributesOf(body) : undefined;
  if (inbox.id) runner.enter(`the inbox ${name}`, "", "id");
  return { ...mapBody(runner, name, body, headers, defaultId), ...(attributes && { attributes }) };
}

/**
 * The JSON pointer of the first integer that may have been rounded.
 * @type {(value: unknown, seen: Set<unknown>) => string | undefined}
 */
function unsafeInteger(value, seen) {
  if (typeof value === "number") return Number.isInteger(value) && !Number.isSafeInteger(value) ? "" : undefined;
  if (typeof value !== "object" || value === null || ArrayBuffer.isView(value) || seen.has(value)) return undefined;
  seen.add(value);
  for (const [key, item] of Object.entries(value)) {
    const inner = unsafeInteger(item, seen);
    if (inner !== undefined) return pointerTo(key) + inner;
  }
  return undefined;
}

/**
 * @param {Record<string, any>} event
 * @returns {Record<string, string>}
 */
function attributesOf(event) {
  const present = ATTRIBUTES.filter((name) => (event[name] ?? "") !== "");
  const asText = (/** @type {string} */ name) => text(isId(event[name]) ? String(event[name]) : event[name], `the CloudEvent's \`${name}\``);
  const attributes = Object.fromEntries(present.map((name) => [name, asText(name)]));
  if (!attributes.source?.trim() || !attributes.id?.trim()) throw new ContractError("a decoded CloudEvent needs a `source` and an `id`");
  return attributes;
}

/**
 * @param {BrokerRecord<string>} record Its bytes are in base64.
 * @returns {BrokerRecord<Uint8Array>}
 */
export function readRecord({ key, value, headers, ...place }) {
  return { key: bytesOf(key), value: bytesOf(value), headers: headers.map(([name, it]) => [name, bytesOf(it)]), ...place };
}

/** @param {string | null} base64 */
function bytesOf(base64) {
  if (base64 === null) return null;
  /** @type {string} */
  const latin1 = /** @type {any} */ (globalThis).atob(base64);
  const bytes = new Uint8Array(latin1.length);
  for (let at = 0; at < latin1.length; at++) bytes[at] = latin1.charCodeAt(at);
  return bytes;
}

/**
 * @param {Runner} runner
 * @param {string} name
 * @param {unknown} body
 * @param {Record<string, string>} headers
 * @param {string | undefined} defaultId
 * @returns {Mapped}
 */
function mapBody(runner, name, body, headers, defaultId) {
  const inbox = runner.module.inboxes[name];
  let id = null;
  if (inbox.id) {
    let found = inbox.id(body, headers);
    if (defaultId !== undefined) found ??= defaultId;
    if (!isId(found)) return { refusal: `\`id\` must return a string or an integer, but returned ${kindOf(found)}` };
    id = text(String(found), "the id");
    if (id.trim() === "") return { refusal: "`id` returned an empty string" };
  }
  runner.enter(`the inbox ${name}`, "", "map");
  const returned = inbox.map(body, headers);
  if (isPlain(returned) && returned.refuse !== undefined) return { refusal: text(returned.refuse, "`refuse`") };
  // Treating `undefined` as no commands would silently lose events if the author of `map` forgot a `return`.
  if (!Array.isArray(returned)) throw new ContractError(`the function must return an array of commands or {refuse}, but returned ${kindOf(returned)}`);
  /** @type {InboxSend[]} */
  const commands = Array.from(returned, (it) => ({
    ...readMapped(it),
    retryable: retryableCodes(runner, it),
    ...(it.metadata !== undefined && { metadata: readMetadata(it.metadata) }),
  }));
  for (const { metadata } of commands) {
    const refusal = metadata && metadataRefusal(metadata);
    if (refusal) return { refusal };
  }
  if (runner.isCurrent) for (const sent of commands) checkMade(runner.module, sent);
  return { id, commands };
}

/**
 * @param {unknown} sent
 * @returns {import("./sends.js").Send}
 */
function readMapped(sent) {
  if (!isPlain(sent) || sent.transaction === undefined) return readSend(sent, [...SEND_KEYS, "retryable", "metadata"]);
  // This target is a placeholder. The node replaces it with the aggregate that stores the idempotency key.
  return { type: "_transaction", id: "inbox", command: readTransaction(fields(sent, "a transaction", ["transaction", "body", "retryable", "metadata"])) };
}

/**
 * Validates the `retryable` codes. If the target type is in this module, it must declare each code, because a typo would
 * silently make the rejection final.
 * @param {Runner} runner
 * @param {Record<string, any>} sent
 * @returns {string[] | null} Null if there are none. The node then decides whether the command needs them.
 */
function retryableCodes(runner, { send, retryable }) {
  if (retryable === undefined) return null;
  if (!Array.isArray(retryable)) throw new ContractError(`\`retryable\` must be an array of codes, but is ${kindOf(retryable)}`);
  const target = runner.module.aggregates?.[send];
  return retryable.map((it) => {
    const code = text(it, "a code in `retryable`");
    if (code === VALUE_TAKEN && target?.unique !== undefined) return code;
    if (target && !Object.hasOwn(target.rejections ?? {}, code)) throw new ContractError(`\`${code}\` in \`retryable\` is not a rejection of \`${send}\``);
    return code;
  });
}
