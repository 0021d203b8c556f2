// The parked events of a view, or the parked messages of a subscription, with buttons to retry or skip them.

import { aggregateLink } from "../app/session.js";
import { path, post } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { action } from "../lib/feedback.js";
import { badge, card, table, time } from "../lib/widgets.js";

/** @import { DeadLetter } from "../lib/types.js" */

/**
 * @param {string} title @param {string} owner The path of the projection or subscription. @param {DeadLetter[]} letters @param {number} total
 * @param {(verb: "retry" | "skip") => Promise<string>} attemptAll
 * @param {number} [node] The node that numbered the letters, if each node does so itself.
 */
export function parkedCard(title, owner, letters, total, attemptAll, node) {
  const rows = letters.map((letter) => {
    const name = `${letter.aggregate_type}/${letter.aggregate_id}`;
    const attempt = (/** @type {"retry" | "skip"} */ verb) => async () => {
      /** @type {{resolved?: boolean, reason?: string}} */
      const { resolved, reason } = await post(owner + path`/dead-letters/${letter.id}/${verb}` + (node ? `?node=${node}` : ""));
      if (resolved === false) throw new Error(`${name} failed again: ${reason}`);
      if (resolved) return `The parked event of ${name} is resolved.`;
      // A subscription's response has no `resolved`, because it retries the delivery in the background.
      return verb === "skip" ? `Delivery of ${name} continues without this event.` : `Delivery of ${name} is being retried.`;
    };
    const text = `Event ${letter.sequence_number} of ${name} will be skipped, and the later events will be processed.`;
    return [
      aggregateLink(name, letter.sequence_number), `${letter.event_type ?? "unreadable"} (${letter.sequence_number})`,
      [letter.provisional && badge("warn", "auto-retry"), h("div", { class: "reason" }, letter.reason)], letter.attempts, time(letter.parked_at),
      letter.state === "retrying" ? badge("info", "retrying") : h("div", { class: "actions end" },
        action("Retry", attempt("retry")), action("Skip", attempt("skip"), { ask: { title: "Skip this event?", text, verb: "Skip" } })),
    ];
  });
  const each = "Every parked event will be skipped, and the later events will be processed.";
  return rows.length > 0 && card(title, [
    total > rows.length && `the first ${rows.length} of ${total}`,
    action("Retry all", () => attemptAll("retry")),
    action("Skip all", () => attemptAll("skip"), { ask: { title: "Skip all parked events?", text: each, verb: "Skip all" } }),
  ], table(["Aggregate", "Event", "Reason", "Attempts", "Since", ""], rows));
}
