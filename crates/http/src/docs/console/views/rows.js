// A view's rows, with search, filters, sorting and paging. The URL holds the query in the API's syntax.

import { go, href, withQuery } from "../app/router.js";
import { aggregateLink, recordColumns, session, typeNamed } from "../app/session.js";
import { call, path } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count, lag } from "../lib/format.js";
import { live } from "../lib/live.js";
import { rawButton } from "../lib/raw.js";
import { scalar } from "../lib/values.js";
import { card, empty, field, form, pager, select, table, tabs } from "../lib/widgets.js";
import { downloadButton } from "../reports/download.js";
import { groupsOf, isGrouped } from "../reports/groups.js";

/** @import { Json, JsonObject, Lag, Page } from "../lib/types.js" */

const PAGE_SIZE = "25";
const REFRESH_MS = 5000;
/** @type {[suffix: string, text: string][]} */
const OPERATORS = [["", "="], ["[ne]", "≠"], ["[gt]", ">"], ["[gte]", "≥"], ["[lt]", "<"], ["[lte]", "≤"], ["[in]", "one of"], ["[is]", "is"],
  ["[prefix]", "begins with"], ["[has]", "has"], ["[lacks]", "lacks"], ["[search]", "has the words"], ["[match]", "matches"]];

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

/** The query parameters that a view takes. @param {string} view */
function parametersOf(view) {
  return new Set(session.api.paths[`/v1/views/${view}`]?.get?.parameters?.flatMap(({ name }) => name ?? []));
}

/** Whether a filter is on a linked view's column. Only grouped queries accept such filters. @param {string} name */
function isLinkFilter(name) {
  return name.replace(/^and\d+\./, "").includes(".");
}

/** A field for each searchable column. @param {string} view @param {URLSearchParams} query */
function searchForm(view, query) {
  const inputs = [...parametersOf(view)].filter((name) => name.endsWith("[search]") && !isLinkFilter(name)).map((name) =>
    ({ name, input: h("input", { type: "search", value: query.get(name), placeholder: "Whole words, case-insensitive" }) }));
  const submit = () => go(withQuery({ ...Object.fromEntries(inputs.map(({ name, input }) => [name, input.value.trim()])), cursor: null }));
  return inputs.length > 0 && form("toolbar", submit,
    inputs.map(({ name, input }) => field(`Search ${name.replace("[search]", "")}`, input)), h("button", {}, "Search"));
}

/** @param {URLSearchParams} query */
function activeFilters(query) {
  return [...query].filter(([name]) => !["sort", "cursor", "limit"].includes(name) && !name.startsWith("group["));
}

/** @param {string} view @param {URLSearchParams} query */
function filters(view, query) {
  const parameters = parametersOf(view);
  const operatorsOf = (/** @type {string} */ name) => OPERATORS.filter(([suffix]) => parameters.has(name + suffix));
  const columns = Object.keys(session.api.components.schemas[`${view}.Row`]?.properties ?? {}).filter((name) => operatorsOf(name).length > 0);
  const linked = isGrouped(query) ? [...parameters].filter(isLinkFilter).map((name) => name.replace(/\[.*/, "")) : [];
  const column = select([...columns, ...new Set(linked)], "id");
  const [operator, value] = [select(operatorsOf(column.value)), h("input", { autocomplete: "off" })];
  column.addEventListener("change", () => {
    operator.replaceChildren(...select(operatorsOf(column.value), operator.value).children);
    operator.dispatchEvent(new Event("change"));
  });
  operator.addEventListener("change", () => {
    value.placeholder = { "[in]": "a,b,c", "[is]": "null or notnull" }[operator.value] ?? "";
  });
  const add = () => go(withQuery({ [column.value + operator.value]: value.value.trim(), cursor: null }));
  const active = activeFilters(query);
  return [
    form("toolbar", add, field("Column", column), field("Operator", operator), field("Value", value), h("button", {}, "Filter")),
    active.length > 0 && h("div", { class: "chips" }, active.map(([name, text]) => {
      const [, subject, suffix = ""] = /^([^[]*)(.*)$/s.exec(name) ?? [];
      const label = `${subject} ${OPERATORS.find(([known]) => known === suffix)?.[1] ?? suffix} ${text}`;
      return h("a", { class: "chip", href: withQuery({ [name]: null, cursor: null }), "aria-label": `Remove the filter ${label}` }, `${label} ×`);
    })),
  ];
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
    /** @type {{rows: JsonObject[], next_cursor: string | null, lag: Lag, total?: number, total_capped?: boolean}} */
    const found = await call(`${path`/v1/views/${view}`}?${request}`);
    const columns = Object.keys(found.rows[0] ?? {});
    if (!columns.length) return empty("No rows", query.size > 0 && h("a", { href: href(["views", view]) }, "Clear the filters"));
    recordColumns(view, columns);
    const linked = linkedColumns(view, columns);
    const cell = (/** @type {string} */ column, /** @type {Json | undefined} */ value) =>
      (linked.has(column) && typeof value === "string" ? aggregateLink(`${linked.get(column)}/${value}`, undefined, value) : scalar(value, column));
    return [
      table(columns.map(header), found.rows.map((row) => columns.map((column) => cell(column, row[column])))),
      h("div", { class: "heading" },
        h("div", { class: "actions" }, rawButton("these rows", found),
          h("small", {}, found.total !== undefined && `${found.total_capped ? "Over " : ""}${count(found.total, "row")} · `, `Lag: ${lag(found.lag)}`)),
        pager(["First page", query.has("cursor") && withQuery({ cursor: null })], ["Next page", found.next_cursor && withQuery({ cursor: found.next_cursor })])),
    ];
  }, REFRESH_MS);
  return rows.element;
}

/** @param {string} view @param {Page} page */
export function rowsCard(view, page) {
  const { query, signal } = page;
  const grouped = isGrouped(query);
  const groups = href(["views", view], new URLSearchParams([...activeFilters(query), ["group[select]", "count"]]));
  const list = href(["views", view], new URLSearchParams(activeFilters(query).filter(([name]) => !isLinkFilter(name))));
  return card("Rows", downloadButton(view, query, signal), searchForm(view, query), filters(view, query),
    tabs([["List", list, !grouped], ["Groups", groups, grouped]]),
    grouped ? groupsOf(view, page) : rowsOf(view, page));
}
