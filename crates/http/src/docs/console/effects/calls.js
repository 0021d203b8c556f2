// Calls to other systems, each with its circuit breaker.

import { call } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { badge, card, empty, notice, table } from "../lib/widgets.js";

/** @import { Call, Calls } from "../lib/types.js" */

/** @param {Call} one */
function stateBadge({ has_handler: hasHandler, breaker }) {
  if (!hasHandler) return badge("bad", "no handler");
  return badge(breaker === "closed" ? "good" : breaker === "open" ? "bad" : "warn", `breaker ${breaker}`);
}

export async function callsCard() {
  /** @type {Calls} */
  const { calls, complete } = await call("/v1/calls");
  return card("Calls", "whole cluster",
    !complete && notice("warn", "These figures leave out a shard whose leader did not answer."),
    calls.length
      ? table(["Call", "State", "Running", "Waiting", "Last error"], calls.map((one) => [
        h("span", { class: "id" }, one.name), stateBadge(one), one.in_flight, one.waiting, one.last_error && h("div", { class: "reason" }, one.last_error)]))
      : empty("No calls", "No calls to other systems are registered."));
}
