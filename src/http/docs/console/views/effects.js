// Effects and timers that are not delivered yet, with retry and discard for parked ones.

import { href, withQuery } from "../app/router.js";
import { aggregateLink, may } from "../app/session.js";
import { call, path, post } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { action } from "../lib/feedback.js";
import { live } from "../lib/live.js";
import { inline } from "../lib/values.js";
import { alarm, badge, card, empty, heading, pager, stats, table, tabs, time } from "../lib/widgets.js";

/** @import { Effect, Effects, Page } from "../lib/types.js" */

const PAGE_SIZE = 50;

/** @param {Effect} effect */
function buttons({ id, command, target }) {
  const text = `${command} is never sent to ${target}, and a saga that waits for it gets no reply.`;
  return h("div", { class: "actions end" },
    action("Retry", () => post(path`/v1/effects/${id}/retry`).then(() => `${command} is attempted again.`)),
    action("Discard", () => post(path`/v1/effects/${id}/discard`).then(() => `${command} is discarded.`),
      { ask: { title: "Discard this effect?", text, verb: "Discard" } }));
}

/** @param {Effect[]} effects */
export function effectTable(effects) {
  return table(["From", "Command", "To", "State", ""], effects.map((effect) => [
    aggregateLink(effect.source, effect.sequence_number),
    [h("strong", {}, effect.command), inline(effect.body)],
    aggregateLink(effect.target),
    effect.state === "parked"
      ? [badge("bad", "parked"), h("div", { class: "reason" }, effect.reason)]
      : [badge("info", effect.timer ? `timer ${effect.timer}` : "pending"), h("div", {}, h("small", {}, effect.due ? "due " : "since ", time(effect.due ?? effect.time)))],
    effect.state === "parked" && may("operate") && buttons(effect)]));
}

/** @param {Page} page */
export function effectsView({ query, signal }) {
  const state = query.get("state") === "parked" ? "parked" : "pending";
  const cursor = query.get("cursor");
  const draw = async () => {
    /** @type {Effects} */
    const { effects, next_cursor: next, totals, paused } = await call(`/v1/effects?state=${state}&limit=${PAGE_SIZE}${cursor ? path`&cursor=${cursor}` : ""}`);
    const ask = { title: "Pause all effects?", text: "Sagas and timers stand still in the whole cluster until you resume them. Nothing is lost.", verb: "Pause" };
    return [
      card("Delivery",
        paused
          ? action("Resume", () => post("/v1/effects/resume").then(() => "Effects are running."))
          : action("Pause", () => post("/v1/effects/pause").then(() => "Effects are paused."), { ask }),
        stats([["State", paused ? badge("warn", "paused") : badge("good", "running")], ["Commands", totals.commands], ["Timers", totals.timers], ["Parked", alarm(totals.parked)]])),
      tabs([["Pending", href(["effects"]), state === "pending"], ["Parked", href(["effects"], { state: "parked" }), state === "parked"]]),
      card(state === "parked" ? "Parked effects" : "Pending effects and timers", null,
        effects.length ? effectTable(effects) : empty(`Nothing is ${state}`, state === "parked" && "An effect that cannot be delivered waits here for you."),
        pager(["First page", cursor && withQuery({ cursor: null })], ["Next page", next && withQuery({ cursor: next })])),
    ];
  };
  return [heading("Effects", "Commands that aggregates send to each other, and their timers."), live(signal, draw).element];
}
