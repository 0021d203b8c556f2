// Finds aggregates by type and id prefix.

import { go, href, remember, withQuery } from "../app/router.js";
import { aggregateLink, may, mayOpen, session } from "../app/session.js";
import { call, path } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { live } from "../lib/live.js";
import { card, empty, field, form, heading, pager, table, tabs } from "../lib/widgets.js";
import { aggregateView } from "./aggregate.js";

/** @import { Page } from "../lib/types.js" */

const PAGE_SIZE = 25;
const REFRESH_MS = 10_000;
const ID = /^[\w.~:@+|=-]{1,200}$/;

/** @param {Page} page */
export function aggregatesView(page) {
  const types = session.types.filter(({ name }) => mayOpen(name, null));
  const [name = types[0]?.name, id] = page.path;
  const type = types.find((one) => one.name === name);
  if (!type) return empty(`There is no aggregate type “${name}”`, "Or your roles do not allow it.");
  if (id) return aggregateView(type, id, page);

  const input = h("input", { type: "search", value: page.query.get("prefix"), autocomplete: "off", spellcheck: "false" });
  let cursor = page.query.get("cursor") ?? "";
  const results = live(page.signal, async () => {
    const prefix = input.value.trim();
    if (prefix && !ID.test(prefix)) return empty("No id looks like that", "Ids have up to 200 letters, digits and . _ ~ : @ + | = -");
    if (!may("history", type.name, "*")) return empty("Enter a whole id", `Listing needs the permission history:${type.name}/*.`);
    /** @type {{aggregates: {aggregate_id: string, sequence_number: number}[], next_cursor: string | null}} */
    const found = await call(path`/v1/aggregates/${type.name}?prefix=${prefix}&limit=${PAGE_SIZE}&cursor=${cursor}`);
    if (!found.aggregates.length) {
      return empty(prefix ? `No id begins with “${prefix}”` : `No ${type.name} yet`, "To create one, open a new id and send its first command.");
    }
    return [
      table(["Id", "Events"], found.aggregates.map((one) =>
        [aggregateLink(`${type.name}/${one.aggregate_id}`, undefined, one.aggregate_id), one.sequence_number])),
      pager(["First page", cursor && withQuery({ cursor: null })], ["Next page", found.next_cursor && withQuery({ cursor: found.next_cursor })]),
    ];
  }, REFRESH_MS);
  input.addEventListener("input", () => {
    cursor = "";
    remember({ prefix: input.value.trim(), cursor });
    results.refresh();
  });
  const open = () => ID.test(input.value.trim()) && go(href(["aggregates", type.name, input.value.trim()]));
  return [
    heading("Aggregates", type.description),
    tabs(types.map((one) => [one.name, href(["aggregates", one.name]), one === type])),
    card(`Find ${type.name}`, null, form("toolbar", open, field("Id or its beginning", input), h("button", {}, "Open")), results.element),
  ];
}
