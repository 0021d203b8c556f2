// The form and the paged results for a search of past events or sagas. The URL holds the query in the API's syntax.

import { current, go, href } from "../app/router.js";
import { call, path } from "../lib/api.js";
import { h, patch } from "../lib/dom.js";
import { zone } from "../lib/format.js";
import { card, empty, failure, field, form, notice, time } from "../lib/widgets.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Page } from "../lib/types.js" */
/**
 * @typedef {{next_cursor: string | null, searched_to: string | null,
 *   unreadable?: {aggregate: string, sequence_number: number, reason: string}[]}} Found
 */

const PAGE_SIZE = 50;
/** The most requests per click. Each reads the logs for about a second. */
const MAX_REQUESTS = 10;
const MAX_WARNINGS = 5;

/** An input field for a local time. @param {string | null} value RFC 3339 */
function moment(value) {
  const date = new Date(value ?? "");
  return h("input", { type: "datetime-local", step: 1, value: !Number.isNaN(date.getTime()) && date.toLocaleString("sv").replace(" ", "T") });
}

/**
 * @template T
 * @param {Page} page
 * @param {{title: string, route: string, member: string, draw: (results: T[]) => Child,
 *   filters: [parameter: string, label: string, control: HTMLInputElement | HTMLSelectElement][]}} options
 *   `member` names the response field with the results.
 */
export function searchCard({ query, signal }, { title, route, member, filters, draw }) {
  const [since, until] = [moment(query.get("since")), moment(query.get("until"))];
  const [status, content, footer] = [h("div", { class: "stack" }), h("div"), h("div", { class: "heading" })];
  const wanted = () => Object.fromEntries([
    ...filters.map(([name, , control]) => /** @type {const} */ ([name, control.value.trim()])),
    ...Object.entries({ since, until }).map(([name, { value }]) => /** @type {const} */ ([name, value && new Date(value).toISOString()])),
  ].filter(([, value]) => value));
  const asked = wanted();
  const target = `${route}?${Object.entries(asked).map(([name, value]) => path`${name}=${value}&`).join("")}`;
  let run = 0;

  /** @param {T[]} results @param {Found} last */
  async function search(results, last) {
    const [mine, goal, unreadable] = [++run, results.length + PAGE_SIZE, last.unreadable ?? []];
    // Stop once the search has gone back past `since`. The logs are only roughly in time order, so more matches may
    // exist, and the user can choose to search further back.
    const isPast = () => Date.parse(last.searched_to ?? "") < Date.parse(asked.since ?? "");
    /** @type {unknown} */
    let error = null;
    patch(footer, h("p", { class: "loading" }, "Searching…"));
    try {
      for (let requests = 0; requests < MAX_REQUESTS; requests++) {
        /** @type {Found & Record<string, T[]>} */
        const found = await call(target + path`limit=${goal - results.length}&cursor=${last.next_cursor ?? ""}`);
        if (signal.aborted || mine !== run) return;
        results.push(...(found[member] ?? []));
        unreadable.push(...(found.unreadable ?? []));
        last = { ...found, unreadable };
        if (!found.next_cursor || results.length >= goal || isPast()) break;
      }
    } catch (cause) {
      if (mine !== run) return;
      error = cause;
    }
    patch(status, error !== null && failure(error),
      unreadable.slice(0, MAX_WARNINGS).map((one) => notice("warn", `Event ${one.sequence_number} of ${one.aggregate} cannot be read: ${one.reason}`)),
      unreadable.length > MAX_WARNINGS && notice("warn", `${unreadable.length - MAX_WARNINGS} more cannot be read.`));
    patch(content, results.length ? draw(results) : error === null && empty(last.next_cursor ? "Nothing found so far" : "Nothing found"));
    const further = h("button", { type: "button" }, "Search further back");
    further.onclick = () => search(results, last);
    patch(footer, last.next_cursor
      ? [h("small", {}, last.searched_to && ["Searched back to ", time(last.searched_to)]), further]
      : error === null && h("small", {}, "Searched the whole history."));
  }

  const begin = () => search([], { next_cursor: null, searched_to: null });
  const submit = () => {
    const { segments } = current();
    if (href(segments, wanted()) === href(segments, asked)) begin();
    else go(href(segments, wanted()));
  };
  begin();
  return card(title, `newest first, times in ${zone(new Date())}`,
    form("toolbar search", submit, filters.map(([, label, control]) => field(label, control)), field("From", since), field("Before", until), h("button", {}, "Search")),
    status, content, footer);
}
