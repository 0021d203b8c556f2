// A view's rows, with sorting and paging. The URL holds the query in the API's syntax.

import { current, href, withQuery } from "../app/router.js";
import { aggregateLink, recordColumns, session, typeNamed } from "../app/session.js";
import { call, path } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count, lag } from "../lib/format.js";
import { live } from "../lib/live.js";
import { rawButton } from "../lib/raw.js";
import { scalar } from "../lib/values.js";
import { card, empty, pager, parkedNotice, table, tabs } from "../lib/widgets.js";
import { downloadButton } from "../reports/download.js";
import { groupsOf, isGrouped } from "../reports/groups.js";
import { activeFilters, filters, isLinkFilter, parametersOf, searchForm } from "./filters.js";

/** @import { Json, JsonObject, Lag, Page } from "../lib/types.js" */

const PAGE_SIZE = "25";
const REFRESH_MS = 5000;

/**
 * Guesses which columns hold aggregate ids, and maps each to its aggregate type. For a type `account`, that is the
 * column `account_id`, or `account` if the type feeds the view. Failing those, it is `id` if this type alone feeds the
 * view.
 * @param {string} view @param {string[]} columns
 */
function linkedColumns(view, columns) {
  const sources = session.types.filter((type) => type.views.includes(view));
  const linked = new Map(columns.flatMap((column) => {
    const type = typeNamed(column.replace(/_id$/, ""));
    return type && (column.endsWith("_id") || sources.includes(type)) ? [[column, type.name]] : [];
  }));
  const [source] = sources;
  if (source && sources.length === 1 && ![...linked.values()].includes(source.name)) linked.set("id", source.name);
  return linked;
}

/** @param {string} view @param {Page} page */
function rowsOf(view, { query, signal }) {
  const request = new URLSearchParams(query);
  if (!request.has("limit")) request.set("limit", PAGE_SIZE);
  // Counting an unfiltered view on every refresh is too expensive.
  if (activeFilters(query).length && parametersOf(view).has("page[count]")) request.set("page[count]", "true");
  const sort = query.get("sort");
  const header = (/** @type {string} */ column) => h("a", { href: withQuery({ sort: sort === column ? `-${column}` : column, cursor: null }) },
    column, sort === column && " ↑", sort === `-${column}` && " ↓");
  const rows = live(signal, async () => {
    /** @type {{rows: JsonObject[], next_cursor: string | null, lag: Lag, total?: number | null, total_capped?: boolean}} */
    const found = await call(`${path`/v1/views/${view}`}?${request}`);
    const columns = Object.keys(found.rows[0] ?? {});
    if (!columns.length) return [parkedNotice(found.lag), empty("No rows", query.size > 0 && h("a", { href: href(current().segments) }, "Clear the filters"))];
    recordColumns(view, columns);
    const linked = linkedColumns(view, columns);
    const cell = (/** @type {string} */ column, /** @type {Json | undefined} */ value) =>
      (linked.has(column) && typeof value === "string" ? aggregateLink(`${linked.get(column)}/${value}`, undefined, value) : scalar(value, column));
    return [
      parkedNotice(found.lag),
      table(columns.map(header), found.rows.map((row) => columns.map((column) => cell(column, row[column])))),
      h("div", { class: "heading" },
        h("div", { class: "actions" }, rawButton("these rows", found),
          h("small", {}, typeof found.total === "number" && `${found.total_capped ? "Over " : ""}${count(found.total, "row")} · `, `Lag: ${lag(found.lag)}`)),
        pager(["First page", query.has("cursor") && withQuery({ cursor: null })], ["Next page", found.next_cursor && withQuery({ cursor: found.next_cursor })])),
    ];
  }, REFRESH_MS);
  return rows.element;
}

/** @param {string} view @param {Page} page */
export function rowsCard(view, page) {
  const { query, signal } = page;
  const grouped = isGrouped(query);
  const groups = href(current().segments, new URLSearchParams([...activeFilters(query), ["group[select]", "count"]]));
  const list = href(current().segments, new URLSearchParams(activeFilters(query).filter(([name]) => !isLinkFilter(name))));
  return card("Rows", downloadButton(view, query, signal), searchForm(view, query), filters(view, page),
    tabs([["List", list, !grouped], ["Groups", groups, grouped]]),
    grouped ? groupsOf(view, page) : rowsOf(view, page));
}
