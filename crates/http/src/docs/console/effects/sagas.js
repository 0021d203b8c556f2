// Finds sagas by type, status and time.

import { href } from "../app/router.js";
import { aggregateLink, may, session } from "../app/session.js";
import { h } from "../lib/dom.js";
import { badge, heading, select, table, time } from "../lib/widgets.js";
import { searchCard } from "../views/search.js";

/** @import { Page, SagaSummary, Tone } from "../lib/types.js" */

/** @type {Record<string, [tone: Tone, text: string]>} */
const STATUSES = {
  running: ["info", "running"],
  parked: ["bad", "parked"],
  rejected: ["warn", "a step was rejected"],
  done: ["good", "done"],
  unknown: ["quiet", "too many steps to check"],
};

/** @param {SagaSummary[]} sagas */
function sagaTable(sagas) {
  return table(["Began", "Aggregate", "Status", "Last event", "Rejections", ""], sagas.map((saga) => {
    const { aggregate_type: type, aggregate_id: id, sequence_number: at } = saga;
    const [tone, text] = STATUSES[saga.status] ?? ["quiet", saga.status];
    return [
      time(saga.time), aggregateLink(`${type}/${id}`, at), badge(tone, text), h("strong", {}, saga.last_event),
      saga.rejections.length > 0 && h("span", { class: "text" }, saga.rejections.join(", ")),
      may("history", type, id) && h("a", { href: href(["aggregates", type, id, "causes"], { at }) }, "Steps"),
    ];
  }));
}

/** @param {Page} page */
export function sagasView(page) {
  const types = select([["", "All types"], ...session.types.map(({ name }) => name)], page.query.get("aggregate_type"));
  const choices = Object.entries(STATUSES).map(([status, [, text]]) => /** @type {[string, string]} */ ([status, text]));
  const statuses = select([["", "Any"], ...choices], page.query.get("status"));
  return [
    heading("Sagas", "Commands that triggered other commands, and their outcomes."),
    searchCard(page, {
      title: "Find sagas",
      route: "/v1/sagas",
      member: "sagas",
      filters: [["aggregate_type", "Aggregate type", types], ["status", "Status", statuses]],
      draw: sagaTable,
    }),
  ];
}
