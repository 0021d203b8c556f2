// The search and filter forms of a view's rows. The URL holds the filters in the API's syntax.

import { current, go, href, withQuery } from "../app/router.js";
import { session } from "../app/session.js";
import { call, path } from "../lib/api.js";
import { h, replace } from "../lib/dom.js";
import { timestamp } from "../lib/format.js";
import { failure, field, form, select } from "../lib/widgets.js";
import { isGrouped } from "../reports/groups.js";

/** @import { Page } from "../lib/types.js" */
/** @typedef {[suffix: string, value: string]} Condition */

/** @type {[suffix: string, text: string][]} */
const OPERATORS = [["", "="], ["[ne]", "≠"], ["[gt]", ">"], ["[gte]", "≥"], ["[lt]", "<"], ["[lte]", "≤"], ["[in]", "one of"], ["[is]", "is"],
  ["[prefix]", "begins with"], ["[has]", "has"], ["[lacks]", "lacks"], ["[search]", "has the words"], ["[match]", "matches"]];
/** The prefix that lets a query repeat a filter. */
const REPEAT = /^and\d+\./;
const DATE = /^\d{4}-\d\d-\d\d$/;
const LOCAL_TIME = /^\d{4}-\d\d-\d\d[T ]\d\d:\d\d(:\d\d)?$/;

/** @param {string} view */
function describedParameters(view) {
  return session.api.paths[`/v1/views/${view}`]?.get?.parameters ?? [];
}

/** The query parameters that a view takes. @param {string} view */
export function parametersOf(view) {
  return new Set(describedParameters(view).flatMap(({ name }) => name ?? []));
}

/** Whether a filter is on a linked view's column. Only grouped queries accept such filters. @param {string} name */
export function isLinkFilter(name) {
  return name.replace(REPEAT, "").includes(".");
}

/** @param {URLSearchParams} query */
export function activeFilters(query) {
  return [...query].filter(([name]) => !["sort", "cursor", "limit"].includes(name) && !name.startsWith("group["));
}

/** A field for each searchable column. @param {string} view @param {URLSearchParams} query */
export function searchForm(view, query) {
  const inputs = [...parametersOf(view)].filter((name) => name.endsWith("[search]") && !isLinkFilter(name)).map((name) =>
    ({ name, input: h("input", { type: "search", value: query.get(name), placeholder: "Whole words, case-insensitive" }) }));
  const submit = () => go(withQuery({ ...Object.fromEntries(inputs.map(({ name, input }) => [name, input.value.trim()])), cursor: null }));
  return inputs.length > 0 && form("toolbar", submit,
    inputs.map(({ name, input }) => field(`Search ${name.replace("[search]", "")}`, input)), h("button", {}, "Search"));
}

/** Whether a column of the view or of a link holds times. Only those can be grouped by day. @param {string} view @param {string} column */
function holdsTimes(view, column) {
  return describedParameters(view).some(({ name, schema }) => name === "group[by]" && schema?.items?.enum?.includes(`${column}:day`));
}

/** Whether the text begins with a day of the calendar. `Date` alone turns 30 February into a day of March. @param {string} text */
function hasValidDay(text) {
  return new Date(`${text.slice(0, 10)}T12:00`).getDate() === Number(text.slice(8, 10));
}

/** Reads a time without an offset in the browser's zone. Leaves any other text for the node to judge. @param {string} text */
function withOffset(text) {
  const date = new Date(text.replace(" ", "T"));
  return LOCAL_TIME.test(text) && hasValidDay(text) && !Number.isNaN(date.getTime()) ? timestamp(date) : text;
}

/** The conditions on a time column. A date stands for its whole day. @param {string} suffix @param {string} text @returns {Condition[]} */
function timeConditions(suffix, text) {
  if (!DATE.test(text) || !hasValidDay(text)) return [[suffix, text.split(",").map((part) => withOffset(part.trim())).join(",")]];
  const next = new Date(`${text}T00:00`);
  next.setDate(next.getDate() + 1);
  const [start, end] = [withOffset(`${text}T00:00`), timestamp(next)];
  /** @type {Record<string, Condition[]>} */
  const byOperator = { "": [["[gte]", start], ["[lt]", end]], "[gt]": [["[gte]", end]], "[gte]": [["[gte]", start]], "[lt]": [["[lt]", start]], "[lte]": [["[lt]", end]] };
  const conditions = byOperator[suffix];
  if (!conditions) throw new Error(`This operator needs a time of day, as in ${text} 09:30.`);
  return conditions;
}

/** The query with further conditions, on its first page. @param {URLSearchParams} query @param {string} column @param {Condition[]} conditions */
function narrowed(query, column, conditions) {
  const result = new URLSearchParams(query);
  result.delete("cursor");
  for (const [suffix, value] of conditions) {
    let name = column + suffix;
    for (let number = 1; result.has(name); number++) name = `and${number}.${column}${suffix}`;
    result.set(name, value);
  }
  return result;
}

/** A link that removes one filter. @param {URLSearchParams} query @param {string} name @param {string} text */
function chip(query, name, text) {
  const [, subject, suffix = ""] = /^([^[]*)(.*)$/s.exec(name.replace(REPEAT, "")) ?? [];
  const label = `${subject} ${OPERATORS.find(([known]) => known === suffix)?.[1] ?? suffix} ${text || '""'}`;
  const rest = new URLSearchParams([...query].filter(([other, value]) => other !== "cursor" && (other !== name || value !== text)));
  return h("a", { class: "chip", href: href(current().segments, rest), "aria-label": `Remove the filter ${label}` }, `${label} ×`);
}

/** @param {string} view @param {Page} page */
export function filters(view, { query, signal }) {
  const parameters = parametersOf(view);
  const operatorsOf = (/** @type {string} */ name) => OPERATORS.filter(([suffix]) => parameters.has(name + suffix));
  const columns = Object.keys(session.api.components.schemas[`${view}.Row`]?.properties ?? {}).filter((name) => operatorsOf(name).length > 0);
  const linked = isGrouped(query) ? [...parameters].filter(isLinkFilter).map((name) => name.replace(/\[.*/, "")) : [];
  const column = select([...columns, ...new Set(linked)], "id");
  const [operator, value, refusal] = [select(operatorsOf(column.value)), h("input", { autocomplete: "off" }), h("div")];
  column.addEventListener("change", () => {
    operator.replaceChildren(...select(operatorsOf(column.value), operator.value).children);
    operator.dispatchEvent(new Event("change"));
  });
  operator.addEventListener("change", () => {
    value.placeholder = { "[in]": "a,b,c", "[is]": "null or notnull" }[operator.value] ?? (holdsTimes(view, column.value) ? "YYYY-MM-DD [hh:mm]" : "");
  });
  const add = async () => {
    try {
      const text = value.value.trim();
      const next = narrowed(query, column.value, holdsTimes(view, column.value) ? timeConditions(operator.value, text) : [[operator.value, text]]);
      // Try the filter first, so that a refused one stays in the form. The result's own place shows any other failure.
      const trial = new URLSearchParams(next);
      trial.set("limit", "1");
      await call(`${path`/v1/views/${view}`}?${trial}`, { signal }).catch((error) => error.status === 400 && Promise.reject(error));
      if (!signal.aborted) go(href(current().segments, next));
    } catch (error) {
      replace(refusal, failure(error));
    }
  };
  const active = activeFilters(query);
  return [
    form("toolbar", add, field("Column", column), field("Operator", operator), field("Value", value), h("button", {}, "Filter")),
    refusal,
    active.length > 0 && h("div", { class: "chips" }, active.map(([name, text]) => chip(query, name, text))),
  ];
}
