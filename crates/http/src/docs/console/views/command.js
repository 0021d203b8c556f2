// A form for each command or transaction, with dry run. Each submission is stored at most once.

import { remember } from "../app/router.js";
import { may } from "../app/session.js";
import { ApiError, call, path, send } from "../lib/api.js";
import { h, replace } from "../lib/dom.js";
import { schemaFields } from "../lib/form.js";
import { parse, randomHex, stringify } from "../lib/json.js";
import { inline } from "../lib/values.js";
import { card, failure, field, form, notice, select } from "../lib/widgets.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Json, Variant } from "../lib/types.js" */
/** @import { AggregatePage } from "./aggregate.js" */
/** @typedef {{sequence_number: number, events: {type: string, data?: Json}[]}} Reply */
/** @typedef {{stored: string | null, lines: Child}} Summary `stored` is appended to "Stored"; null without events. */

/** An identical request sent within this time after the reply reuses the idempotency key, so it is not stored twice. */
const REPEAT_MS = 1000;

/**
 * The idempotency keys of submissions that may be repeated, indexed by URL and body. While a submission's outcome is
 * unknown, its key is kept, even if the user moves to another page.
 * @type {Map<string, string>}
 */
const keys = new Map();

/** @param {string} target @param {Json} body @returns {Promise<{reply: unknown, isReplay: boolean}>} */
async function submit(target, body) {
  const request = target + stringify(body);
  const isRepeat = keys.has(request);
  const key = keys.get(request) ?? randomHex();
  const forget = () => keys.get(request) === key && keys.delete(request);
  keys.set(request, key);
  try {
    const response = await send(target, { method: "POST", body, headers: { "Idempotency-Key": key, Prefer: "return=representation" } });
    const reply = parse(await response.text());
    setTimeout(forget, REPEAT_MS);
    return { reply, isReplay: response.headers.has("Idempotent-Replay") };
  } catch (error) {
    // Keep the idempotency key if this was a retry, because an earlier attempt may have been stored.
    if (!isRepeat && wasRefused(error)) forget();
    throw error;
  }
}

/** @param {unknown} error */
function wasRefused(error) {
  return error instanceof ApiError && error.problem.outcome === "not_applied";
}

/** @param {Summary} summary @param {boolean} isReplay @param {boolean} isDryRun */
function outcome({ stored, lines }, isReplay, isDryRun) {
  const title = stored === null ? "Accepted without an event." : `${isReplay ? "Already stored" : "Stored"}${stored}.`;
  return notice(isDryRun ? "info" : "good", h("strong", {}, isDryRun ? "Dry run: it would be accepted. Nothing was stored." : title), lines);
}

/** @param {Reply} reply */
export function eventLines({ events }) {
  return events.map((event) => h("div", {}, event.type, inline(event.data ?? {})));
}

/** @param {unknown} answer */
function summarizeCommand(answer) {
  const reply = /** @type {Reply} */ (answer);
  return { stored: reply.events.length ? `, up to event ${reply.sequence_number}` : null, lines: eventLines(reply) };
}

/** @param {AggregatePage} page */
export function commandCard({ type, id, target, query }) {
  const commands = type.commands.filter(({ name }) => may("command", type.name, id, name));
  return card("Send a command", null, requestForm("Command", commands, query, (name) => target + path`/commands/${name}`, summarizeCommand));
}

/**
 * @param {string} label The selector's label and, in lower case, its query parameter.
 * @param {Variant[]} choices @param {URLSearchParams} query
 * @param {(name: string) => string} addressOf @param {(reply: unknown) => Summary} summarize
 */
export function requestForm(label, choices, query, addressOf, summarize) {
  const choice = select(choices.map(({ name }) => name), query.get(label.toLowerCase()));
  const [description, data, result] = [h("small"), h("div"), h("div", { class: "stack" })];
  let inputs = schemaFields({});
  let isBusy = false;

  const showFields = () => {
    const chosen = choices.find(({ name }) => name === choice.value);
    inputs = schemaFields(chosen?.schema ?? {});
    replace(description, chosen?.description);
    replace(data, inputs.element);
    replace(result);
  };

  /** @param {boolean} isDryRun */
  const run = async (isDryRun) => {
    if (isBusy || !element.reportValidity()) return;
    isBusy = true;
    replace(result, h("p", { class: "loading" }, "Sending…"));
    try {
      const [address, body] = [addressOf(choice.value), inputs.read()];
      const headers = { Prefer: "return=representation" };
      const { reply, isReplay } = isDryRun
        ? { reply: await call(`${address}?dry_run=true`, { method: "POST", body, headers }), isReplay: false }
        : await submit(address, body);
      replace(result, outcome(summarize(reply), isReplay, isDryRun));
    } catch (error) {
      const isUnknown = !isDryRun && error instanceof ApiError && !wasRefused(error);
      replace(result, failure(error), isUnknown && notice("warn", "It may have been stored. Send it again unchanged: it will not be stored twice."));
    }
    isBusy = false;
  };

  const [sendButton, dryRun] = [h("button", { class: "primary" }, "Send"), h("button", { type: "button" }, "Dry run")];
  sendButton.addEventListener("click", (event) => event.detail > 1 && event.preventDefault());
  dryRun.addEventListener("click", () => run(true));
  choice.addEventListener("change", () => {
    remember({ [label.toLowerCase()]: choice.value });
    showFields();
  });
  const chooser = field(label, choice);
  chooser.append(description);
  const element = form("stack", () => run(false), chooser, data, h("div", { class: "actions" }, sendButton, dryRun), result);
  showFields();
  return element;
}
