// The effects page: undelivered and rejected effects, timers, schedules and calls. Parked effects can be retried,
// rejected or skipped.

import { href, withQuery } from "../app/router.js";
import { aggregateLink, may } from "../app/session.js";
import { call, path, post } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { action } from "../lib/feedback.js";
import { count } from "../lib/format.js";
import { live } from "../lib/live.js";
import { rawButton } from "../lib/raw.js";
import { identifier, inline } from "../lib/values.js";
import { alarm, badge, card, due, empty, heading, pager, stats, table, tabs, time } from "../lib/widgets.js";
import { callsCard } from "./calls.js";
import { rejectedCard } from "./rejected.js";
import { cancelButton, readSchedules, scheduleTable, targetOf } from "./schedules.js";

/** @import { Effect, Effects, Page, Schedule } from "../lib/types.js" */

const PAGE_SIZE = 50;
/** The most schedules that are fetched to look up the commands of the schedule timers on a page of effects. */
const MAX_SCHEDULES = 200;
const SCHEDULE = "_schedule/";

/** Retries one or all parked effects, and throws if one is parked again. @param {string} target @param {string} subject */
async function retry(target, subject) {
  /** @type {{count?: number, reason?: string}} */
  const answer = await post(target);
  if (answer.reason) throw new Error(`${subject} failed again, and is parked: ${answer.reason}`);
  return answer;
}

/** @param {Effect} effect */
function buttons({ id, command, target }) {
  const text = `${command} will never be sent to ${target}, and any saga waiting for it will get no reply.`;
  const compensates = `${target} will reject ${command} with the code "given-up", and any saga waiting for it will start its compensation.`;
  const reject = async () => {
    const { rejection } = await post(path`/v1/effects/${id}/reject`);
    return rejection ? `${command} is rejected as ${rejection}.` : `${command} was not rejected, because ${target} had already accepted it.`;
  };
  return h("div", { class: "actions end" },
    action("Retry", () => retry(path`/v1/effects/${id}/retry`, command).then(() => `${command} is attempted again.`)),
    action("Reject", reject, { ask: { title: "Reject this effect?", text: compensates, verb: "Reject" } }),
    action("Skip", () => post(path`/v1/effects/${id}/discard`).then(() => `${command} is skipped.`),
      { ask: { title: "Skip this effect?", text, verb: "Skip" } }));
}

function buttonsForAll() {
  const report = (/** @type {string} */ done) => (/** @type {{count?: number}} */ answer) => `${count(answer.count ?? 0, "effect")} ${done}.`;
  const text = "None of the parked effects will be sent, including those that are only queued behind another parked effect. Sagas waiting for them will get no reply.";
  return [
    action("Retry all", () => retry("/v1/effects/retry", "At least one effect").then(report("attempted again"))),
    action("Skip all", () => post("/v1/effects/discard").then(report("skipped")), { ask: { title: "Skip all parked effects?", text, verb: "Skip all" } }),
  ];
}

/** The schedule's id, if the effect is a schedule's timer. @param {Effect} effect */
function scheduleIdOf({ source, timer }) {
  return timer && source.startsWith(SCHEDULE) ? source.slice(SCHEDULE.length) : null;
}

/** Renders a schedule's timer. The command comes from `schedule`, since the timer lacks it. @param {Effect} effect @param {Schedule | undefined} schedule */
function scheduleRow(effect, schedule) {
  const state = [badge("info", "scheduled"), effect.due && h("div", {}, due(effect.due))];
  if (!schedule) return [aggregateLink(effect.source), h("a", { href: href(["effects"], { state: "scheduled" }) }, "See the scheduled commands"), null, state, null];
  return [aggregateLink(effect.source), [h("strong", {}, schedule.command), inline(schedule.body)], aggregateLink(targetOf(schedule)), state, cancelButton(schedule)];
}

/** @param {Effect[]} effects @param {Schedule[]} [schedules] */
export function effectTable(effects, schedules = []) {
  return table(["From", "Command", "To", "State", ""], effects.map((effect) => {
    const scheduleId = effect.state !== "parked" && scheduleIdOf(effect);
    if (scheduleId) return scheduleRow(effect, schedules.find((one) => one.schedule_id === scheduleId));
    return [
      aggregateLink(effect.source, effect.sequence_number),
      [h("strong", {}, effect.command), inline(effect.body)],
      aggregateLink(effect.target),
      effect.state === "parked"
        ? [badge("bad", "parked"), h("div", { class: "reason" }, effect.reason)]
        : [badge("info", effect.timer ? ["timer ", identifier(effect.timer)] : "pending"),
          h("div", {}, effect.due ? due(effect.due) : h("small", {}, "since ", time(effect.time))),
          effect.cron && h("small", {}, `repeats ${effect.cron} in ${effect.zone}`)],
      effect.state === "parked" && may("operate") && buttons(effect)];
  }));
}

/** @param {string | null} cursor @param {string | null} next */
function pages(cursor, next) {
  return pager(["First page", cursor && withQuery({ cursor: null })], ["Next page", next && withQuery({ cursor: next })]);
}

/** @param {string} paging @param {string | null} cursor */
async function schedulesCard(paging, cursor) {
  const { schedules, next_cursor: next } = await readSchedules(paging);
  return card("Scheduled commands", schedules.length > 0 && rawButton("these schedules", schedules),
    schedules.length ? scheduleTable(schedules) : empty("Nothing is scheduled"), pages(cursor, next));
}

/** @param {"pending" | "parked" | "rejected"} state @param {Effects} page @param {string | null} cursor */
async function effectsCard(state, { effects, next_cursor: next, totals }, cursor) {
  if (state === "rejected") return rejectedCard(effects, pages(cursor, next));
  const known = effects.some(scheduleIdOf) ? await readSchedules(`limit=${MAX_SCHEDULES}`).catch(() => null) : null;
  return card(state === "parked" ? "Parked effects" : "Pending effects and timers",
    [state === "parked" && totals.parked > 0 && buttonsForAll(), effects.length > 0 && rawButton("these effects", effects)],
    effects.length ? effectTable(effects, known?.schedules) : empty(`Nothing is ${state}`, state === "parked" && "An effect that cannot be delivered waits here for you."),
    pages(cursor, next));
}

/** @param {Page} page */
export function effectsView({ query, signal }) {
  const offered = ["Pending", "Parked", "Rejected", "Scheduled", "Calls"].map((title) => ({ title, name: title.toLowerCase() }));
  const state = offered.find(({ name }) => name === query.get("state"))?.name ?? "pending";
  const cursor = query.get("cursor");
  const draw = async () => {
    const paging = `limit=${PAGE_SIZE}${cursor ? path`&cursor=${cursor}` : ""}`;
    const listsEffects = state === "pending" || state === "parked" || state === "rejected";
    /** @type {Effects} */
    const page = await call(listsEffects ? `/v1/effects?state=${state}&${paging}` : "/v1/effects?limit=1");
    const { totals, paused } = page;
    const ask = { title: "Pause all effects?", text: "Sagas and timers are paused in the whole cluster until you resume them. Nothing is lost.", verb: "Pause" };
    return [
      card("Delivery",
        paused
          ? action("Resume", () => post("/v1/effects/resume").then(() => "Effects are running."))
          : action("Pause", () => post("/v1/effects/pause").then(() => "Effects are paused."), { ask }),
        stats([["State", paused ? badge("warn", "paused") : badge("good", "running")], ["Commands", totals.commands], ["Timers", totals.timers],
          ["Parked", alarm(totals.parked)], ["Rejected", alarm(totals.rejected)]])),
      tabs(offered.map(({ title, name }) => [title, href(["effects"], { state: name === "pending" ? null : name }), name === state])),
      await (listsEffects ? effectsCard(state, page, cursor) : state === "calls" ? callsCard() : schedulesCard(paging, cursor)),
    ];
  };
  return [heading("Effects", "Commands that aggregates send to each other, their timers, and their calls to other systems."), live(signal, draw).element];
}
