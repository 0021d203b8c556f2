// Runs `id` and `map` of a module's inboxes. `actors/src/modules/inboxes.rs` is the Rust side.

import { ContractError, fields, isPlain, kindOf, parseExactly, text } from "./json.js";
import { isId, readSend, readTransaction } from "./sends.js";
import { VALUE_TAKEN } from "./unique.js";

/** @typedef {import("./runner.js").Runner} Runner */
/** @typedef {import("./sends.js").Send & {retryable: string[]}} InboxSend */

/**
 * @param {Runner} runner
 * @param {string} name
 * @param {string} json The request's body, or a CloudEvent.
 * @param {Record<string, string>} headers
 * @param {string} [defaultId] The broker message's id, which is used if the inbox's `id` function finds none.
 * @returns {{refusal: string} | {id: string | null, commands: InboxSend[]}} `id` is null if the inbox has no `id`
 * function. The CloudEvent's own id is then used.
 */
export function receive(runner, name, json, headers, defaultId) {
  const inbox = runner.module.inboxes[name];
  runner.enter(`the inbox ${name}`, "", inbox.id ? "id" : "map");
  const body = parseExactly(json);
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
  return { id, commands: Array.from(returned, (it) => ({ ...readMapped(it), retryable: retryableCodes(runner, it) })) };
}

/**
 * @param {unknown} sent
 * @returns {import("./sends.js").Send}
 */
function readMapped(sent) {
  if (!isPlain(sent) || sent.transaction === undefined) return readSend(sent, ["retryable"]);
  // This target is a placeholder. The node replaces it with the aggregate that stores the idempotency key.
  return { type: "_transaction", id: "inbox", command: readTransaction(fields(sent, "a transaction", ["transaction", "body", "retryable"])) };
}

/**
 * Validates the `retryable` codes. If the target type is in this module, it must declare each code, because a typo would
 * silently make the rejection final.
 * @param {Runner} runner
 * @param {Record<string, any>} sent
 * @returns {string[]}
 */
function retryableCodes(runner, { send, retryable = [] }) {
  if (!Array.isArray(retryable)) throw new ContractError(`\`retryable\` must be an array of codes, but is ${kindOf(retryable)}`);
  const target = runner.module.aggregates?.[send];
  return retryable.map((it) => {
    const code = text(it, "a code in `retryable`");
    if (code === VALUE_TAKEN && target?.unique !== undefined) return code;
    if (target && !Object.hasOwn(target.rejections ?? {}, code)) throw new ContractError(`\`${code}\` in \`retryable\` is not a rejection of \`${send}\``);
    return code;
  });
}
