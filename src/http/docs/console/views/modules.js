// The deployed modules: what each defines, its versions, and their sources.

import { href } from "../app/router.js";
import { mayOpen, typeNamed, viewNames } from "../app/session.js";
import { call, path, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count } from "../lib/format.js";
import { live } from "../lib/live.js";
import { badge, card, empty, heading, table, tabs, time } from "../lib/widgets.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Page } from "../lib/types.js" */
/**
 * @typedef {{name: string, version: number, sha256: string, description: string | null, deployed_at: string,
 *   deployed_by: string | null, aggregates: string[], views: string[], publications: string[], versions: number[]}} Module
 */

const SOURCE_MAP = /^(\/\/# sourceMappingURL=data:)[^\n]*/m;

/** @param {string[]} names @param {(name: string) => string | false | undefined} addressOf */
function links(names, addressOf) {
  if (!names.length) return h("span", { class: "quiet" }, "none");
  return h("div", { class: "names" }, names.map((name) => {
    const address = addressOf(name);
    return address ? h("a", { class: "id", href: address }, name) : h("span", { class: "id" }, name);
  }));
}

/** Its aggregates, views and publications, with links to those that the user may open. @param {Module} module */
function contents({ aggregates, views, publications }) {
  return [
    links(aggregates, (name) => typeNamed(name) && mayOpen(name, null) && href(["aggregates", name])),
    links(views, (name) => viewNames().includes(name) && href(["views", name])),
    links(publications, () => false),
  ];
}

/** @param {Module} module */
function deployment({ deployed_at: at, deployed_by: principal }) {
  return [time(at), principal && [" by ", h("span", { class: "reason" }, principal)]];
}

async function list() {
  /** @type {{modules: Module[]}} */
  const { modules } = await call("/v1/modules");
  if (!modules.length) return empty("No modules", ["Deploy one with ", h("code", {}, "phalanx deploy FILE"), "."]);
  return table(["Module", "Active version", "Aggregates", "Views", "Publications", "Deployed"], modules.map((one) => [
    [h("a", { class: "id", href: href(["modules", one.name]) }, one.name), h("div", {}, h("small", { class: "reason" }, one.description))],
    `${one.version} of ${one.versions.length}`, ...contents(one), deployment(one)]));
}

/** The text with line numbers, by which the node locates errors. @param {string} source */
function listing(source) {
  const text = source.replace(SOURCE_MAP, "$1… (the source map is not shown)").replace(/\r\n?/g, "\n").trimEnd();
  const numbers = text.split("\n").map((_, index) => index + 1).join("\n");
  return h("div", { class: "source" }, h("pre", { class: "quiet", "aria-hidden": "true" }, numbers), h("pre", { tabindex: 0 }, text));
}

/** @param {string} name @param {Page} page */
function details(name, { query, signal }) {
  const target = path`/v1/modules/${name}`;
  // A version never changes, and may have megabytes.
  let shown = { version: "", source: "" };
  return live(signal, async () => {
    /** @type {Module} */
    const module = await call(target);
    const version = query.get("version") ?? String(module.version);
    if (shown.version !== version) shown = { version, source: await (await send(target + path`/versions/${version}`)).text() };
    const [aggregates, views, publications] = contents(module);
    /** @type {[string, Child][]} */
    const facts = [["Aggregates", aggregates], ["Views", views], ["Publications", publications], ["Deployed", deployment(module)],
      ["SHA-256", h("code", { class: "reason" }, module.sha256)]];
    return [
      card("Active version", `version ${module.version}`,
        h("div", { class: "reason" }, module.description || null),
        h("dl", { class: "fields" }, facts.map(([label, value]) => h("div", {}, h("dt", {}, label), h("dd", {}, h("div", {}, value)))))),
      card("Source", count(module.versions.length, "version"),
        tabs(module.versions.toReversed().map((one) => [
          [`Version ${one}`, one === module.version && [" ", badge("good", "active")]],
          href(["modules", name], { version: one }), String(one) === version])),
        listing(shown.source)),
    ];
  }).element;
}

/** @param {Page} page */
export function modulesView(page) {
  const [name] = page.path;
  if (name) return [heading([h("a", { href: href(["modules"]) }, "Modules"), " / ", name]), details(name, page)];
  return [heading("Modules", "Aggregates, views and publications in JavaScript."), card("All modules", null, live(page.signal, list).element)];
}
