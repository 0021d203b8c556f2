// A view's rows, with filters, sorting and paging. The address holds the query as the API takes it.

import { go, href, withQuery } from "../app/router.js";
import { aggregateLink, session, typeNamed } from "../app/session.js";
import { call, path } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { lag } from "../lib/format.js";
import { live } from "../lib/live.js";
import { scalar } from "../lib/values.js";
import { card, empty, field, form, pager, select, table } from "../lib/widgets.js";

/** @import { Json, JsonObject, Lag, Page } from "../lib/types.js" */

const PAGE_SIZE = "25";
const REFRESH_MS = 5000;
/** @type {[suffix: string, text: string][]} */
const OPERATORS = [["", "="], ["[ne]", "≠"], ["[gt]", ">"], ["[gte]", "≥"], ["[lt]", "<"], ["[lte]", "≤"], ["[in]", "one of"], ["[is]", "is"]];

/** The aggregate type whose ids a column holds, by convention: one named after a type, or else `id`. @param {string} view @param {string[]} columns */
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

/** @param {string} view @param {URLSearchParams} query */
function filters(view, query) {
  const properties = session.api.components.schemas[`${view}.Row`]?.properties ?? {};
  const columns = Object.keys(properties).filter((name) => !properties[name]?.$ref);
  const [column, operator, value] = [select(columns, "id"), select(OPERATORS), h("input", { autocomplete: "off" })];
  operator.addEventListener("change", () => {
    value.placeholder = { "[in]": "a,b,c", "[is]": "null or notnull" }[operator.value] ?? "";
  });
  const add = () => go(withQuery({ [column.value + operator.value]: value.value.trim(), cursor: null }));
  const active = [...query].filter(([name]) => !["sort", "cursor", "limit"].includes(name));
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
export function rowsCard(view, { query, signal }) {
  const request = new URLSearchParams(query);
  if (!request.has("limit")) request.set("limit", PAGE_SIZE);
  const sort = query.get("sort");
  const header = (/** @type {string} */ column) => h("a", { href: withQuery({ sort: sort === column ? `-${column}` : column, cursor: null }) },
    column, sort === column && " ↑", sort === `-${column}` && " ↓");
  const rows = live(signal, async () => {
    /** @type {{rows: JsonObject[], next_cursor: string | null, lag: Lag}} */
    const found = await call(`${path`/v1/views/${view}`}?${request}`);
    const columns = Object.keys(found.rows[0] ?? {});
    if (!columns.length) return empty("No rows", query.size > 0 && h("a", { href: href(["views", view]) }, "Clear the filters"));
    const linked = linkedColumns(view, columns);
    const cell = (/** @type {string} */ column, /** @type {Json | undefined} */ value) =>
      (linked.has(column) && typeof value === "string" ? aggregateLink(`${linked.get(column)}/${value}`, undefined, value) : scalar(value, column));
    return [
      table(columns.map(header), found.rows.map((row) => columns.map((column) => cell(column, row[column])))),
      h("div", { class: "heading" }, h("small", {}, `Lag: ${lag(found.lag)}`),
        pager(["First page", query.has("cursor") && withQuery({ cursor: null })], ["Next page", found.next_cursor && withQuery({ cursor: found.next_cursor })])),
    ];
  }, REFRESH_MS);
  return card("Rows", null, filters(view, query), rows.element);
}
