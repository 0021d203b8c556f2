// Renders JSON: single values, lists of fields, and the differences between two values.

import { h } from "./dom.js";
import { amount } from "./format.js";
import { leaves, pair, stringify } from "./json.js";

/** @import { Json } from "./types.js" */
/** @import { Pair } from "./json.js" */

const MAX_INLINE_FIELDS = 8;
/** Long id segments are elided in the middle, because ids often differ only at the end. */
const [MAX_ID_PART, ID_HEAD, ID_TAIL] = [24, 6, 6];
/** Matches text that has no spaces and contains a UUID or a hex digest. */
const GENERATED_ID = /^(?=[!-~]{32,300}$).*[\da-f-]{32}/i;

/** @param {string} part @returns {[head: string, middle: string, tail: string]} */
function splitPart(part) {
  const all = [...part];
  if (all.length <= MAX_ID_PART) return [part, "", ""];
  return [all.slice(0, ID_HEAD).join(""), all.slice(ID_HEAD, -ID_TAIL).join(""), all.slice(-ID_TAIL).join("")];
}

/** Elides the middle of each generated id in the text. @param {string} text */
export function abbreviate(text) {
  return text.replace(/[^/! ]+/g, (part) => (GENERATED_ID.test(part) ? splitPart(part).with(1, "…").join("") : part));
}

/**
 * Renders an id. Inside a table, CSS hides the middle of its long parts, but copying still yields the full id. Lines
 * wrap only between parts.
 * @param {string} id
 */
export function identifier(id) {
  const parts = [...id.matchAll(/([^/!]*)([/!]|$)/g)].filter(([text]) => text).map(([, part = "", separator], index) => {
    const [head, middle, tail] = splitPart(part);
    return [index > 0 && id.length > MAX_ID_PART && h("wbr"), h("span", {}, head, middle && h("span", { class: "elided" }, middle), tail, separator)];
  });
  return h("bdi", { class: "identifier", title: id.length > MAX_ID_PART && id }, parts);
}

/** @param {Json | undefined} value @returns {value is number | bigint} */
function isInteger(value) {
  return typeof value === "bigint" || Number.isInteger(value);
}

/** Renders a value. An integer whose name ends in `_cents` also appears as an amount. @param {Json | undefined} value @param {string} [name] */
export function scalar(value, name = "") {
  if (value === undefined) return h("span", { class: "quiet" }, "–");
  if (typeof value === "string" && GENERATED_ID.test(value)) return h("span", { class: "id" }, identifier(value));
  if (typeof value === "string" && value) return h("span", { class: "text" }, value);
  const isNumber = typeof value === "number" || typeof value === "bigint";
  return h("span", { class: isNumber ? "number" : "literal" }, stringify(value),
    name.endsWith("_cents") && isInteger(value) && h("small", {}, ` (${amount(value)})`));
}

/** The fields of a value on one line. @param {Json} value */
export function inline(value) {
  const entries = [...leaves(value)].filter(([path, leaf]) => path || typeof leaf !== "object");
  if (!entries.length) return null;
  const chips = entries.map(([path, leaf]) => h("span", { class: "chip" }, h("span", { class: "quiet" }, path), " ", scalar(leaf, path)));
  const rest = chips.slice(MAX_INLINE_FIELDS);
  return h("div", { class: "chips" }, chips.slice(0, MAX_INLINE_FIELDS),
    rest.length > 0 && h("details", {}, h("summary", {}, `${rest.length} more`), h("div", { class: "chips" }, rest)));
}

/** The keys and values of an event's metadata, if it has any. @param {object} event */
export function metadata(event) {
  const pairs = Object.entries(event).filter(([name]) => name.startsWith("meta"));
  return pairs.length > 0 && h("small", {}, pairs.map(([name, value]) => h("div", {}, `${name.slice("meta".length)}: `, h("span", { class: "text" }, value))));
}

/** How much an integer has changed. @param {Pair} values */
export function delta({ path, before, after }) {
  if (!isInteger(before) || !isInteger(after) || before === after) return null;
  const change = BigInt(after) - BigInt(before);
  const text = `${change}${path.endsWith("_cents") ? ` (${amount(change)})` : ""}`;
  return h("span", { class: `delta ${change > 0 ? "good" : "bad"}` }, change > 0 ? `+${text}` : text);
}

/** What differs between two states. @param {Json | undefined} before @param {Json} after */
export function difference(before, after) {
  const differing = pair(before, after).filter((one) => one.differs);
  // When an empty container gains items, show only the items.
  const hasItems = (/** @type {Pair} */ one) => (one.after === undefined && ["[]", "{}"].includes(stringify(one.before ?? null))
    && differing.some(({ path }) => path.startsWith(`${one.path}[`) || path.startsWith(`${one.path}.`)));
  const changed = differing.filter((one) => !hasItems(one));
  if (!changed.length) return h("div", { class: "changes quiet" }, "The state did not change.");
  return h("ul", { class: "changes" }, changed.map((one) => h("li", {}, h("span", { class: "quiet" }, one.path), " ",
    one.before !== undefined && [scalar(one.before), " → "], scalar(one.after), " ", delta(one))));
}

/** Renders a state, highlighting fields that differ from `before`. @param {Json} state @param {Json} [before] */
export function fields(state, before = state) {
  const present = pair(before, state).filter((one) => one.after !== undefined);
  return h("dl", { class: "fields" }, present.map((one) =>
    h("div", { class: one.differs && "changed" }, h("dt", {}, one.path), h("dd", {}, scalar(one.after, one.path)))));
}
