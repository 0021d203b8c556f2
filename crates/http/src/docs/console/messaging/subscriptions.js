// The subscription list, and each subscription's lag and parked messages.

import { href } from "../app/router.js";
import { call, path, post } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { action } from "../lib/feedback.js";
import { count, lag } from "../lib/format.js";
import { live } from "../lib/live.js";
import { alarm, badge, card, empty, heading, notice, stats, table } from "../lib/widgets.js";
import { parkedCard } from "../views/parked.js";

/** @import { DeadLetter, Page, Subscription } from "../lib/types.js" */

/** @param {Subscription} subscription */
function stateBadge({ state, breaker }) {
  if (state !== "running") return badge("warn", state);
  return breaker === "closed" ? badge("good", state) : badge("bad", "sink failing");
}

async function list() {
  /** @type {{subscriptions: Subscription[]}} */
  const { subscriptions } = await call("/v1/subscriptions");
  if (!subscriptions.length) return empty("No subscriptions", ["Create one with ", h("code", {}, "PUT /v1/subscriptions/{name}"), "."]);
  return table(["Name", "Publication", "Sink", "State", "Lag", "Parked"], subscriptions.map((one) => [
    h("a", { class: "id", href: href(["subscriptions", one.name]) }, one.name), one.publication, one.sink ?? "pull consumer",
    stateBadge(one), lag(one.lag), alarm(one.parked)]));
}

/** @param {string} name */
async function details(name) {
  const target = path`/v1/subscriptions/${name}`;
  /** @type {Subscription} */
  const one = await call(target);
  /** @type {{dead_letters: DeadLetter[]}} */
  const letters = one.parked ? await call(`${target}/dead-letters`) : { dead_letters: [] };
  return [
    card("Delivery",
      one.state === "paused"
        ? action("Resume", () => post(`${target}/resume`).then(() => `Subscription ${name} is running.`))
        : action("Pause", () => post(`${target}/pause`).then(() => `Subscription ${name} is paused.`)),
      stats([["State", stateBadge(one)], ["Publication", one.publication], ["Sink", one.sink ?? "pull consumer"], ["Lag", lag(one.lag)], ["Parked", alarm(one.parked)]]),
      one.paused_reason && notice("warn", `Paused: ${one.paused_reason}`),
      one.last_error && notice("warn", `Last error: ${one.last_error}`),
      one.unavailable_shards.length > 0 && notice("warn", `These figures leave out shards ${one.unavailable_shards.join(", ")}, which did not answer.`)),
    parkedCard("Parked messages", target, letters.dead_letters, one.parked, async (verb) => {
      /** @type {{dead_letters: DeadLetter[]}} */
      const started = await post(`${target}/dead-letters/${verb}`);
      return `Resumed delivering the events of ${count(started.dead_letters.length, "aggregate")}.`;
    }),
  ];
}

/** @param {Page} page */
export function subscriptionsView({ path: [name], signal }) {
  if (name) return [heading([h("a", { href: href(["subscriptions"]) }, "Subscriptions"), " / ", name]), live(signal, () => details(name)).element];
  return [heading("Subscriptions", "Public events on their way to other systems."), card("All subscriptions", null, live(signal, list).element)];
}
