// The parts that every view is made of.

import { ApiError, describe } from "./api.js";
import { h } from "./dom.js";
import { clock, count, relative, zoned } from "./format.js";
import { inline } from "./values.js";

/** @import { Child, Children } from "./dom.js" */
/** @import { Lag, Tone } from "./types.js" */

/** The members of every problem. The others of a rejection are its fields. */
const PROBLEM_MEMBERS = new Set(["type", "title", "status", "detail", "instance", "code", "retryable", "outcome", "trace_id", "rejection"]);

/** @param {Child} title @param {Child} [subtitle] @param {Children} actions */
export function heading(title, subtitle, ...actions) {
  return h("header", { class: "heading" },
    h("div", {}, h("h1", {}, title), subtitle ? h("p", { class: "quiet" }, subtitle) : null),
    h("div", { class: "actions" }, actions));
}

/** @param {string} title @param {Child} aside Shown beside the title. @param {Children} content */
export function card(title, aside, ...content) {
  return h("section", { class: "card", "aria-label": title },
    h("header", {}, h("h2", {}, title), h("div", { class: "actions quiet" }, aside)), content);
}

/** @param {Tone} tone @param {Child} text */
export function badge(tone, text) {
  return h("span", { class: `badge ${tone}` }, text);
}

/** A count that needs attention unless it is zero. @param {number} number */
export function alarm(number) {
  return number ? badge("bad", number) : 0;
}

/** @param {Tone} tone @param {Children} content */
export function notice(tone, ...content) {
  return h("div", { class: `notice ${tone}`, role: tone === "bad" ? "alert" : "status" }, content);
}

/** @param {unknown} error */
export function failure(error) {
  const problem = error instanceof ApiError ? error.problem : {};
  const code = problem.rejection ?? problem.code;
  const fields = Object.entries(problem).filter(([name]) => problem.code === "command-rejected" && !PROBLEM_MEMBERS.has(name));
  // A rejection without a text of its own has its code as the detail.
  return notice("bad", code && problem.detail === code ? `${problem.title}:` : describe(error),
    typeof code === "string" && [" ", h("code", {}, code)], inline(Object.fromEntries(fields)));
}

/** Warns if parked events are missing from a view's answer. @param {Lag} lag */
export function parkedNotice({ dead_letters: parked = 0 }) {
  return parked > 0 && notice("warn", `This result may be wrong or incomplete, because the view has parked the events of ${count(parked, "aggregate")}.`);
}

/** Renders text between backticks as code. @param {string} text */
export function prose(text) {
  return text.split("`").map((part, index) => (index % 2 ? h("code", {}, part) : part));
}

/** @param {string} title @param {Child} [hint] */
export function empty(title, hint) {
  return h("div", { class: "empty" }, h("strong", {}, title), hint ? h("p", {}, hint) : null);
}

/** @param {Child[]} columns @param {Child[][]} rows */
export function table(columns, rows) {
  // On a phone each row is a block, and its cells show their column's name.
  const labels = columns.map((column) => h("span", {}, column).textContent);
  return h("div", { class: "table" }, h("table", {},
    h("thead", {}, h("tr", {}, columns.map((column) => h("th", { scope: "col" }, column)))),
    h("tbody", {}, rows.map((cells) => h("tr", {}, cells.map((cell, index) =>
      h("td", { "data-label": labels[index] }, h("div", {}, cell))))))));
}

/** @param {[string, Child][]} figures */
export function stats(figures) {
  return h("dl", { class: "stats" }, figures.map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value))));
}

/** @param {[text: Child, href: string, isCurrent: boolean][]} links */
export function tabs(links) {
  return h("nav", { class: "tabs" }, links.map(([text, href, isCurrent]) => h("a", { href, "aria-current": isCurrent && "page" }, text)));
}

/** @param {[text: string, href: string | null | false | undefined][]} links Links without `href` are omitted. */
export function pager(...links) {
  return h("div", { class: "pager" }, links.map(([text, href]) => (href ? h("a", { class: "button", href }, text) : null)));
}

/** @param {string | null} value RFC 3339 */
export function time(value) {
  return value ? h("time", { datetime: value, title: value }, clock(value)) : null;
}

/** When something is due. @param {string} value RFC 3339 */
export function due(value) {
  return [h("time", { class: "due", datetime: value, title: value }, zoned(value)), h("div", {}, h("small", {}, relative(value)))];
}

/** @param {string} label @param {HTMLElement} control @param {string} [hint] */
export function field(label, control, hint) {
  control.setAttribute("aria-label", label);
  return h("label", { class: "field" }, h("span", {}, label), control, hint ? h("small", {}, hint) : null);
}

/** @param {(string | [value: string, text: string])[]} choices @param {string | null} [chosen] */
export function select(choices, chosen) {
  return h("select", {}, choices.map((choice) => {
    const [value, text] = typeof choice === "string" ? [choice, choice] : choice;
    return h("option", { value, selected: value === chosen }, text);
  }));
}

/** @param {string} className @param {() => unknown} submit @param {Children} content */
export function form(className, submit, ...content) {
  const element = h("form", { class: className }, content);
  element.addEventListener("submit", (event) => {
    event.preventDefault();
    submit();
  });
  return element;
}
