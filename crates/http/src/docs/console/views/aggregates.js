// Finds aggregates by type and id prefix.

import { go, href, remember, withQuery } from "../app/router.js";
import { aggregateLink, may, mayList, mayOpen, session, viewNames } from "../app/session.js";
import { call, path } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { live } from "../lib/live.js";
import { card, empty, field, form, heading, pager, table, tabs } from "../lib/widgets.js";
import { aggregateView } from "./aggregate.js";

/** @import { Page } from "../lib/types.js" */
/** @typedef {{aggregates: {aggregate_id: string, sequence_number: number}[], next_cursor: string | null}} Listing */

const PAGE_SIZE = 25;
const REFRESH_MS = 10_000;
/** An id or id prefix. */
const PREFIX = /^(?=.{1,200}$)[\w.~:@+|=-]+(![\w.~:@+|=-]*)?$/;

/** @param {Page} page */
export function aggregatesView(page) {
  const types = session.types.filter(({ name }) => mayOpen(name, null));
  const [name = types[0]?.name, id] = page.path;
  const type = types.find((one) => one.name === name);
  if (!type) return empty(`There is no aggregate type “${name}”`, "If it exists, your roles do not give you access to it.");
  if (id) return aggregateView(type, id, page);

  const input = h("input", { type: "search", value: page.query.get("prefix"), autocomplete: "off", spellcheck: "false" });
  let cursor = page.query.get("cursor") ?? "";
  /** @param {string} prefix @param {number} limit @param {string} after @returns {Promise<Listing>} */
  const list = (prefix, limit, after) => call(path`/v1/aggregates/${type.name}?prefix=${prefix}&limit=${limit}&cursor=${after}`);
  const results = live(page.signal, async () => {
    const prefix = input.value.trim();
    if (prefix && !PREFIX.test(prefix)) return empty("This is not a valid id", "An id has up to 200 characters: letters, digits and . _ ~ : @ + | = -. A single ! may separate a partition from the rest of the id.");
    if (!mayList(type.name)) return empty("Enter a complete id", `Listing needs the permission history:${type.name}/*.`);
    const found = await list(prefix, PAGE_SIZE, cursor);
    const isNew = prefix && !prefix.endsWith("!") && !cursor && found.aggregates[0]?.aggregate_id !== prefix && may("command", type.name, prefix, null);
    const create = isNew && h("a", { href: href(["aggregates", type.name, prefix, "commands"]) }, `Create “${prefix}”`);
    if (!found.aggregates.length) {
      return prefix ? empty(`No id begins with “${prefix}”`, create) : empty(`No ${type.name} yet`, "To create one, enter a new id.");
    }
    return [
      h("div", { class: "whole-ids" }, table(["Id", "Events"], found.aggregates.map((one) =>
        [aggregateLink(`${type.name}/${one.aggregate_id}`, undefined, one.aggregate_id), one.sequence_number]))),
      h("div", { class: "heading" }, h("small", {}, create),
        pager(["First page", cursor && withQuery({ cursor: null })], ["Next page", found.next_cursor && withQuery({ cursor: found.next_cursor })])),
    ];
  }, REFRESH_MS);
  input.addEventListener("input", () => {
    cursor = "";
    remember({ prefix: input.value.trim(), cursor });
    results.refresh();
  });
  // Opens the first aggregate whose id starts with the entered text. An exact match, if there is one, sorts first.
  const open = async () => {
    const prefix = input.value.trim();
    if (!PREFIX.test(prefix)) return;
    const found = mayList(type.name) ? await list(prefix, 1, "").catch(() => null) : null;
    const first = found?.aggregates[0]?.aggregate_id ?? prefix;
    if (!page.signal.aborted && !first.endsWith("!")) go(href(["aggregates", type.name, first]));
  };
  const views = type.views.filter((view) => viewNames().includes(view) && may("view", view));
  const hint = views.length > 0 && ["To search by other fields:", views.map((view) => h("a", { class: "id", href: href(["views", view]) }, view))];
  return [
    heading("Aggregates", type.description),
    tabs(types.map((one) => [one.name, href(["aggregates", one.name]), one === type])),
    card(`Find ${type.name}`, hint, form("toolbar", open, field("Id or prefix", input), h("button", {}, "Open")), results.element),
  ];
}
