// The page of one aggregate. It shows only the tabs that the user may open.

import { href } from "../app/router.js";
import { may } from "../app/session.js";
import { ApiError, call, isErased, path } from "../lib/api.js";
import { h, patch } from "../lib/dom.js";
import { live } from "../lib/live.js";
import { closeRaw, rawButton } from "../lib/raw.js";
import { follow } from "../lib/stream.js";
import { fields } from "../lib/values.js";
import { card, empty, failure, heading, pager, tabs } from "../lib/widgets.js";
import { causesTab } from "../effects/causes.js";
import { commandCard } from "./command.js";
import { erasureTab } from "./erasure.js";
import { effectTable } from "../effects/effects.js";
import { readSchedules, scheduleTable } from "../effects/schedules.js";
import { timelineTab } from "./timeline.js";
import { whatIfTab } from "./what-if.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { AggregateType, EffectPage, Json, Page } from "../lib/types.js" */
/** @typedef {Page & {type: AggregateType, id: string, target: string}} AggregatePage `target` is its path in the API. */

const SCHEDULES_REFRESH_MS = 10_000;
const LONG_ID = 48;

/** The current state, from the watch stream. @param {AggregatePage} page */
function stateCard({ target, signal }) {
  const [status, content] = [h("div"), h("div")];
  follow(`${target}/watch`, {
    signal,
    onMessage: (/** @type {{sequence_number: number, state: Json}} */ now) =>
      patch(content, fields(now.state), h("div", { class: "heading" }, h("small", {}, `After event ${now.sequence_number}`), rawButton("the state", now.state))),
    onStatus: (error) => {
      if (isErased(error)) {
        patch(content);
        closeRaw();
      }
      patch(status, error instanceof ApiError && error.status === 404 ? empty("This aggregate does not exist yet") : error !== null && failure(error));
    },
  });
  return card("State", "live", status, content);
}

/** @param {AggregatePage} page */
function commandsTab(page) {
  const { type, id } = page;
  return h("div", { class: "columns even" }, commandCard(page), may("read", type.name, id) && stateCard(page));
}

/**
 * The aggregate's scheduled commands. A user without the `operate` permission sees only those that they scheduled.
 * @param {AggregatePage} page
 */
function schedulesCard({ type, id, signal }) {
  return card("Scheduled commands", null, live(signal, async () => {
    const { schedules, next_cursor: next } = await readSchedules(path`aggregate_type=${type.name}&aggregate_id=${id}`);
    const more = next && h("small", {}, "There may be more.");
    return schedules.length ? [scheduleTable(schedules), more] : empty(next ? "None found so far" : "Nothing is scheduled");
  }, SCHEDULES_REFRESH_MS).element);
}

/** @param {AggregatePage} page */
function effectsTab(page) {
  const { type, id } = page;
  return [effectsCard(page), (may("operate") || may("command", type.name, id, null) || may("erase", type.name, id)) && schedulesCard(page)];
}

/** @param {AggregatePage} page */
function effectsCard({ type, id, target, query, signal }) {
  const cursor = query.get("cursor");
  return card("Pending effects and timers", null, live(signal, async () => {
    /** @type {EffectPage} */
    const { effects, next_cursor: next } = await call(`${target}/effects${cursor ? path`?cursor=${cursor}` : ""}`);
    if (!effects.length) return empty("Nothing is pending", "Commands that this aggregate sends, and its timers, wait here until they are delivered.");
    return [effectTable(effects), pager(["Next page", next && href(["aggregates", type.name, id, "effects"], { cursor: next })])];
  }).element);
}

/** @param {AggregateType} type @param {string} id @param {Page} page */
export function aggregateView(type, id, page) {
  const [hasHistory, sendsCommands] = [may("history", type.name, id), may("command", type.name, id, null)];
  /** @type {[segment: string, title: string, view: (page: AggregatePage) => Child, isOffered: boolean][]} */
  const all = [
    ["timeline", "Timeline", timelineTab, hasHistory],
    ["commands", "Commands", commandsTab, sendsCommands],
    ["state", "State", stateCard, !hasHistory && !sendsCommands && may("read", type.name, id)],
    ["what-if", "What if", whatIfTab, hasHistory],
    ["causes", "Causes", causesTab, hasHistory],
    ["effects", "Effects", effectsTab, hasHistory],
    ["erasure", "Erasure", erasureTab, may("erase", type.name, id)],
  ];
  const offered = all.filter((tab) => tab[3]);
  const chosen = offered.find(([segment]) => segment === page.path[2]) ?? offered[0];
  return [
    heading([h("a", { href: href(["aggregates", type.name]) }, type.name), " / ", h("span", { class: id.length > LONG_ID && "long" }, id)], type.description),
    tabs(offered.map((tab) => [tab[1], href(["aggregates", type.name, id, tab[0]]), tab === chosen])),
    chosen ? chosen[2]({ ...page, type, id, target: path`/v1/aggregates/${type.name}/${id}` }) : empty("Your roles do not allow access to this aggregate"),
  ];
}
