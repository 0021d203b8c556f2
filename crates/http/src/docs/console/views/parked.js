// The parked events of a view, or the parked messages of a subscription, with buttons to retry or skip them.

import { aggregateLink } from "../app/session.js";
import { path, post } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { action } from "../lib/feedback.js";
import { badge, card, notice, prose, table, time } from "../lib/widgets.js";

/** @import { DeadLetter } from "../lib/types.js" */

/** @typedef {{resolved?: boolean, skipped?: boolean, parked?: {sequence_number: number}, reason?: string}} Attempted */

/** Describes a retry or a skip, and throws if an event stays parked. @param {DeadLetter} letter @param {"retry" | "skip"} verb @param {Attempted} answer */
function outcome(letter, verb, { resolved, skipped, parked, reason }) {
  const name = `${letter.aggregate_type}/${letter.aggregate_id}`;
  // A subscription's response has no `resolved`, because it retries the delivery in the background.
  if (resolved === undefined) return verb === "skip" ? `Delivery of ${name} continues without this event.` : `Delivery of ${name} is being retried.`;
  const done = `Event ${letter.sequence_number} of ${name} was ${skipped ? "skipped" : "applied"}.`;
  if (resolved) return skipped ? done : `The parked event of ${name} is resolved.`;
  if (parked && parked.sequence_number > letter.sequence_number) throw new Error(`${done} Now event ${parked.sequence_number} is parked: ${reason}`);
  throw new Error(`${name} failed again: ${reason}`);
}

/**
 * @param {string} title @param {string} owner The path of the projection or subscription. @param {DeadLetter[]} letters @param {number} total
 * @param {(verb: "retry" | "skip") => Promise<string>} attemptAll
 * @param {{node: number, skip_refusal?: string}} [view] The status of the projection, whose node numbered the letters.
 */
export function parkedCard(title, owner, letters, total, attemptAll, view) {
  const refusal = view?.skip_refusal;
  const rows = letters.map((letter) => {
    const name = `${letter.aggregate_type}/${letter.aggregate_id}`;
    const attempt = (/** @type {"retry" | "skip"} */ verb) => async () =>
      outcome(letter, verb, await post(owner + path`/dead-letters/${letter.id}/${verb}` + (view ? `?node=${view.node}` : "")));
    const text = `Event ${letter.sequence_number} of ${name} will be skipped, and the later events will be processed.`;
    return [
      aggregateLink(name, letter.sequence_number), `${letter.event_type ?? "unreadable"} (${letter.sequence_number})`,
      [letter.provisional && badge("warn", "auto-retry"), h("div", { class: "reason" }, letter.reason)], letter.attempts, time(letter.parked_at),
      letter.state === "retrying" ? badge("info", "retrying") : h("div", { class: "actions end" },
        action("Retry", attempt("retry")), !refusal && action("Skip", attempt("skip"), { ask: { title: "Skip this event?", text, verb: "Skip" } })),
    ];
  });
  const each = `Every parked event will be skipped, and the later events will be processed.${view ? " Those that fail will be skipped too." : ""}`;
  return rows.length > 0 && card(title, [
    total > rows.length && `the first ${rows.length} of ${total}`,
    action("Retry all", () => attemptAll("retry")),
    !refusal && action("Skip all", () => attemptAll("skip"), { ask: { title: "Skip all parked events?", text: each, verb: "Skip all" } }),
  ], refusal && notice("info", "These events cannot be skipped. ", prose(refusal)), table(["Aggregate", "Event", "Reason", "Attempts", "Since", ""], rows));
}
