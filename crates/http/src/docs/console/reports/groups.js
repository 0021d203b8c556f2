// Grouped queries of a view: form, charts and table.

import { go, withQuery } from "../app/router.js";
import { session } from "../app/session.js";
import { call, path } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count, lag } from "../lib/format.js";
import { isObject, stringify } from "../lib/json.js";
import { live } from "../lib/live.js";
import { rawButton } from "../lib/raw.js";
import { scalar } from "../lib/values.js";
import { empty, field, form, notice, parkedNotice, select, table } from "../lib/widgets.js";
import { bars, columns } from "./bars.js";

/** @import { Json, JsonObject, Lag, Page } from "../lib/types.js" */
/** @typedef {JsonObject & {by?: JsonObject}} Group */
/** @typedef {[value: string, text: string]} Choice */

const MAX_GROUPS = "1000";
/** Refresh rarely, because each refresh reads all matching rows. */
const REFRESH_MS = 60_000;
const ANY_LAG = "876000h";
const DAY_MS = 86_400_000;
/** Each time bucket's typical duration. Its label is its start timestamp, truncated to `characters`. */
const BUCKETS = new Map([
  ["minute", { ms: 60_000, characters: 16 }],
  ["hour", { ms: 3_600_000, characters: 16 }],
  ["day", { ms: DAY_MS, characters: 10 }],
  ["week", { ms: 7 * DAY_MS, characters: 10 }],
  ["month", { ms: 30 * DAY_MS, characters: 7 }],
  ["quarter", { ms: 91 * DAY_MS, characters: 7 }],
  ["year", { ms: 365 * DAY_MS, characters: 4 }],
]);

/** @param {URLSearchParams} query */
export function isGrouped(query) {
  return query.has("group[by]") || query.has("group[select]");
}

/** @param {URLSearchParams} query */
function groupingOf(query) {
  return { keys: query.get("group[by]")?.split(",") ?? [], measures: query.get("group[select]")?.split(",") ?? ["count"] };
}

/** The zone of the result's time buckets; null if it has none. @param {URLSearchParams} query */
function zoneOf(query) {
  return groupingOf(query).keys.some(bucketOf) ? (query.get("group[zone]") ?? "UTC") : null;
}

/** @param {string} key Such as `paid_at:day`. */
function keyName(key) {
  return key.replace(":", " by ");
}

/** @param {string} measure Such as `sum:cents`. */
function measureName(measure) {
  return measure.replace("distinct:", "distinct values:").replace(":", " of ");
}

/** A view's available grouping keys and measures. @param {string} view */
function choicesOf(view) {
  const parameters = session.api.paths[`/v1/views/${view}`]?.get?.parameters ?? [];
  const itemsOf = (/** @type {string} */ name) => parameters.find((one) => one.name === name)?.schema?.items?.enum ?? [];
  const [keys, measures] = [itemsOf("group[by]"), itemsOf("group[select]")];
  return {
    // Offer time columns only with a bucket, such as by day. Offer `min` and `max` only for numeric columns (those that
    // have a `sum`), because a chart can show only numbers.
    keys: keys.filter((key) => !keys.includes(`${key}:day`)),
    measures: measures.filter((measure) => measures.includes(measure.replace(/^(min|max):/, "sum:"))),
  };
}

/** @param {string} view @param {URLSearchParams} query */
function groupForm(view, query) {
  const [offered, chosen] = [choicesOf(view), groupingOf(query)];
  /** @type {Choice[]} */
  const keys = ["", ...offered.keys].map((key) => [key, keyName(key) || "–"]);
  const [first, second] = [select(keys, chosen.keys[0]), select(keys, chosen.keys[1])];
  const measure = select(offered.measures.map((one) => [one, measureName(one)]), chosen.measures[0]);
  const order = select([["", "by group"], ["-", "largest first"]], query.get("sort")?.[0]);
  const zone = h("input", { value: zoneOf(query) ?? Intl.DateTimeFormat().resolvedOptions().timeZone, autocomplete: "off" });
  const condition = query.get("group[having]") ?? "";
  const having = h("input", { value: condition, placeholder: "count:gte:2", autocomplete: "off" });
  const submit = () => {
    const by = [...new Set([first.value, second.value])].filter(Boolean).join(",");
    go(withQuery({
      "group[by]": by,
      "group[select]": measure.value,
      // The URL may hold several `group[having]` conditions. Keep them all unless the user has edited the field.
      ...(having.value !== condition && { "group[having]": having.value.trim() }),
      "group[zone]": by.includes(":") ? zone.value.trim() : null,
      sort: order.value && `-${measure.value}`,
    }));
  };
  return form("toolbar", submit, field("Group by", first), field("Then by", second), field("Measure", measure), field("Having", having), field("Order", order),
    offered.keys.some((key) => key.includes(":")) && field("Time zone", zone), h("button", {}, "Group"));
}

/** @param {string} key */
function bucketOf(key) {
  return BUCKETS.get(key.split(":")[1] ?? "");
}

/** @param {Group} group @param {string} key */
function keyValue(group, key) {
  return group.by?.[key.split(":")[0] ?? ""] ?? null;
}

/**
 * A group's value for `key`, shortened for display. A time bucket is shown in the query's time zone. Hours and minutes
 * keep their UTC offset, which distinguishes the hour that repeats when clocks go back.
 * @param {Group} group @param {string} key
 */
function shortValue(group, key) {
  const [value, bucket] = [keyValue(group, key), bucketOf(key)];
  if (!bucket || typeof value !== "string") return value;
  const start = value.slice(0, bucket.characters).replace("T", " ");
  return bucket.ms < DAY_MS ? `${start} ${value.slice("0000-00-00T00:00:00".length)}` : start;
}

/** @param {Group} group @param {string[]} keys */
function labelOf(group, keys) {
  return keys.map((key) => shortValue(group, key)).map((value) => (typeof value === "string" && value ? value : stringify(value))).join(" · ");
}

/** @param {Group} group @param {string} measure @returns {Json | undefined} */
function measured(group, measure) {
  const [verb = "", column = ""] = measure.split(":");
  const value = group[verb];
  return isObject(value) ? value[column] : value;
}

/** @param {Group[]} groups @param {string[]} keys @param {string} measure */
function drawing(groups, keys, measure) {
  const points = groups.flatMap((group) => {
    const value = measured(group, measure);
    if (typeof value !== "number" && typeof value !== "bigint") return [];
    const text = value.toLocaleString("en", Math.abs(Number(value)) < 1 ? { maximumSignificantDigits: 3 } : {});
    return [{ group, value: Number(value), text }];
  });
  const time = keys.find(bucketOf) ?? "";
  const bucket = bucketOf(time);
  if (!bucket) return bars(points.map(({ group, value, text }) => ({ value, text, label: labelOf(group, keys) })));
  const others = keys.filter((key) => key !== time);
  const timed = points.map(({ group, value, text }) =>
    ({ value, text, label: labelOf(group, [time]), series: labelOf(group, others), timeMs: Date.parse(String(keyValue(group, time))) }));
  return columns(timed.filter(({ timeMs }) => !Number.isNaN(timeMs)), bucket.ms);
}

/** @param {Group[]} groups @param {string[]} keys @param {string} measure */
function figure(groups, keys, measure) {
  const { element, drawn } = drawing(groups, keys, measure);
  return drawn > 0 && h("figure", { class: "report", "aria-label": measureName(measure) },
    h("figcaption", { class: "heading" }, h("strong", {}, measureName(measure)),
      drawn < groups.length && h("small", {}, `The chart shows ${drawn} of the table's ${count(groups.length, "group")}.`)),
    element);
}

/** @param {string} view @param {Page} page */
export function groupsOf(view, { query, signal }) {
  const { keys, measures } = groupingOf(query);
  const request = new URLSearchParams(query);
  if (!request.has("limit")) request.set("limit", MAX_GROUPS);
  /** @type {Record<string, string>} */
  const headers = {};
  const offer = () => {
    const button = h("button", { type: "button", class: "small" }, "Show them anyway");
    button.onclick = () => {
      headers["Phalanx-Max-Lag"] = ANY_LAG;
      result.refresh();
    };
    return notice("warn", "The view has parked events, so its figures may be wrong. ", button);
  };
  const result = live(signal, async () => {
    /** @type {{groups: Group[], truncated: boolean, lag: Lag} | null} */
    const found = await call(`${path`/v1/views/${view}`}?${request}`, { headers }).catch((error) =>
      (error.problem?.code === "view-behind" && error.problem.lag?.dead_letters ? null : Promise.reject(error)));
    if (!found) return offer();
    const { groups } = found;
    const incomplete = parkedNotice(found.lag);
    if (!groups.length) return [incomplete, empty(query.has("group[having]") ? "No groups" : "No rows")];
    const zone = zoneOf(query) && ` in ${zoneOf(query)}`;
    return [
      incomplete,
      found.truncated && notice("warn", `The result is cut off after ${count(groups.length, "group")}. Add a filter, or group by fewer columns or a longer period.`),
      keys.length > 0 && measures.map((measure) => figure(groups, keys, measure)),
      table([...keys.map(keyName), ...measures.map(measureName)], groups.map((group) =>
        keys.map((key) => scalar(shortValue(group, key), key)).concat(measures.map((measure) => scalar(measured(group, measure), measure))))),
      h("div", { class: "actions" }, rawButton("these groups", found), h("small", {}, count(groups.length, "group"), zone, ` · Lag: ${lag(found.lag)}`)),
    ];
  }, REFRESH_MS);
  return [groupForm(view, query), result.element];
}
