// Lists scheduled commands with their targets, due times and cancel buttons.

import { href } from "../app/router.js";
import { aggregateLink, may } from "../app/session.js";
import { call, path } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { action } from "../lib/feedback.js";
import { zoned } from "../lib/format.js";
import { inline, scalar } from "../lib/values.js";
import { badge, due, table } from "../lib/widgets.js";

/** @import { Schedule, Schedules } from "../lib/types.js" */

/** @param {string} query @returns {Promise<Schedules>} */
export function readSchedules(query) {
  return call(`/v1/scheduled?${query}`);
}

/** @param {Schedule} schedule */
export function targetOf(schedule) {
  return `${schedule.aggregate_type}/${schedule.aggregate_id}`;
}

/** @param {Schedule} schedule */
export function cancelButton(schedule) {
  const { schedule_id: id, aggregate_type: type, aggregate_id: aggregate, command } = schedule;
  const text = `${command} will not be sent to ${targetOf(schedule)}. It is due at ${zoned(schedule.due)}.`;
  const cancel = () => call(path`/v1/scheduled/${id}`, { method: "DELETE" }).then(() => `The scheduled ${command} is cancelled.`);
  const maySend = command === "_erase" ? may("erase", type, aggregate) : may("command", type, aggregate, command);
  return maySend && h("div", { class: "actions end" },
    action("Cancel", cancel, { ask: { title: "Cancel this scheduled command?", text, verb: "Cancel the command", refusal: "Keep it" } }));
}

/** @param {Schedule[]} schedules */
export function scheduleTable(schedules) {
  return table(["Due", "Command", "To", "By", ""], schedules.map((schedule) => [
    due(schedule.due), [h("strong", {}, schedule.command), inline(schedule.body)], aggregateLink(targetOf(schedule)),
    schedule.principal && scalar(schedule.principal),
    schedule.parked ? h("a", { href: href(["effects"], { state: "parked" }) }, badge("bad", "parked")) : cancelButton(schedule)]));
}
