// The audit trail, newest entry first.

import { href } from "../app/router.js";
import { session } from "../app/session.js";
import { call } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { live } from "../lib/live.js";
import { inline } from "../lib/values.js";
import { badge, card, empty, heading, pager, table, time } from "../lib/widgets.js";

/** @import { Json, Page } from "../lib/types.js" */
/** @typedef {{number: number, time: string, principal: string, node: number, method: string, path: string, body: Json, status: number | null}} Entry */

const PAGE_SIZE = 50;
const REFRESH_MS = 5000;

/** @param {number} after @param {number} limit @returns {Promise<{entries: Entry[], next_cursor: string | null}>} */
function read(after, limit) {
  return call(`/v1/audit?cursor=${after}&limit=${limit}`);
}

/**
 * Finds the number of the last audit entry. The API only pages forwards, so this uses exponential search.
 * @param {number} known An entry that exists, or 0.
 */
async function lastNumber(known) {
  let [low, high, probe] = [known, Infinity, known];
  while (low < high) {
    const { entries, next_cursor: next } = await read(probe, PAGE_SIZE);
    const last = entries.at(-1)?.number;
    if (last === undefined) high = probe;
    else if (next) low = last;
    else return last;
    probe = high === Infinity ? low * 2 : Math.floor((low + high) / 2);
  }
  return low;
}

/** @param {Page} page */
export function auditView({ query, signal }) {
  const until = Math.max(0, Math.trunc(Number(query.get("until"))) || 0);
  let end = until;
  const draw = async () => {
    if (!until) end = await lastNumber(end);
    if (!end) return empty("No entries", session.needsToken ? "Operator actions are recorded here." : "Nothing is recorded without [auth].");
    const start = Math.max(0, end - PAGE_SIZE);
    const { entries } = await read(start, end - start);
    return [
      table(["Time", "Principal", "Action", "Node", "Status"], entries.toReversed().map((entry) => [
        time(entry.time), h("span", { class: "text" }, entry.principal),
        [h("code", { class: "reason" }, `${entry.method} ${entry.path}`), inline(entry.body)], entry.node,
        entry.status === null ? badge("quiet", "unknown") : badge(entry.status < 400 ? "good" : "bad", entry.status)])),
      pager(["Newest", until > 0 && href(["audit"])], ["Older", start > 0 && href(["audit"], { until: start })]),
    ];
  };
  return [heading("Audit", "Operator actions on this cluster. A command's sender is recorded in its events."), card("Operator actions", "newest first", live(signal, draw, REFRESH_MS).element)];
}
