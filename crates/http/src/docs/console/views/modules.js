// The deployed modules. For each: what it defines, the result of replaying stored events with it, its logs, and its
// versions with their source code.

import { href } from "../app/router.js";
import { may, mayOpen, typeNamed, viewNames } from "../app/session.js";
import { ApiError, call, path, post, send } from "../lib/api.js";
import { h, saveFile } from "../lib/dom.js";
import { action, confirm } from "../lib/feedback.js";
import { count } from "../lib/format.js";
import { live } from "../lib/live.js";
import { alarm, badge, card, empty, heading, notice, stats, table, tabs, time } from "../lib/widgets.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Page, Tone } from "../lib/types.js" */
/**
 * @typedef {{name: string, version: number, sha256: string, description: string | null, deployed_at: string,
 *   deployed_by: string | null, aggregates: string[], views: string[], publications: string[], versions: number[], activations?: Activation[],
 *   transactions?: string[], inboxes?: string[], calls?: string[], exports?: string[], imports?: string[], unbounded?: boolean,
 *   check?: Check, unique?: Unique[], unique_error?: string}} Module
 * @typedef {{version: number, time: string | null}} Activation
 * @typedef {{aggregate_type: string, takes_values: boolean, unfinished_shards: number[], checked: number,
 *   duplicates: {unique: string, ids: string[]}[], unreadable: string[], has_more: boolean}} Unique
 * @typedef {{state: string, percent: number, aggregates: number, differing: number, findings: string[], views: string[], states?: States[]}} Check
 * @typedef {{aggregate_id: string, sequence_number: number, before: string | null, after: string | null}} Example
 * @typedef {{aggregate_type: string, compared: number, changed: number,
 *   fields: {path: string, change: string, aggregates: number, example?: Example}[]}} States
 * @typedef {{states: States[], views: {name: string, events: number, estimated: boolean, stops_at: string[]}[],
 *   modules: {name: string, detail: string}[], pending: {name: string, count: number, losing: number}[]}} Plan
 * @typedef {{plan?: Plan, warnings: string[]}} Deployed
 * @typedef {{time: string, node: number, version: number, level: string, location: string, text: string}} LogEntry
 */

const LOG_ENTRIES = 100;
/** Longer sources, usually bundled libraries, are not displayed. */
const MAX_SOURCE_CHARACTERS = 100_000;
/** @type {Record<string, Tone>} */
const TONES = { done: "good", unknown: "warn", warn: "warn", error: "bad", failure: "bad" };
const SOURCE_MAP = /^(\/\/# sourceMappingURL=data:)[^\n]*/m;

/** @param {string[]} names @param {(name: string) => string | false | undefined} addressOf */
function links(names, addressOf) {
  if (!names.length) return h("span", { class: "quiet" }, "none");
  return h("div", { class: "names" }, names.map((name) => {
    const address = addressOf(name);
    return address ? h("a", { class: "id", href: address }, name) : h("span", { class: "id" }, name);
  }));
}

/** A module's aggregates, views and publications, linked where permitted. @param {Module} module */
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

/** When a version was active. @param {Module} module @param {number} version */
function periods({ activations = [] }, version) {
  const shown = (/** @type {Activation} */ { time: at }) => (at ? time(at) : "an unknown time");
  return activations.map((one, index) => {
    const next = activations[index + 1];
    return one.version === version && h("div", {}, h("small", {}, next ? ["Active from ", shown(one), " until ", shown(next)] : ["Active since ", shown(one)]));
  });
}

async function list() {
  /** @type {{modules: Module[]}} */
  const { modules } = await call("/v1/modules");
  if (!modules.length) return empty("No modules", ["Deploy one with ", h("code", {}, "phalanx deploy FILE"), "."]);
  return table(["Module", "Active version", "Aggregates", "Views", "Publications", "Deployed"], modules.map((one) => [
    [h("a", { class: "id", href: href(["modules", one.name]) }, one.name), h("div", {}, h("small", { class: "reason" }, one.description))],
    `${one.version} of ${one.versions.length}`, ...contents(one), deployment(one)]));
}

/** Renders source code with line numbers, because the node's error messages refer to lines. @param {string} source */
function listing(source) {
  const text = source.replace(SOURCE_MAP, "$1… (the source map is not shown)").replace(/\r\n?/g, "\n").trimEnd();
  const lines = text.split("\n");
  if (text.length > MAX_SOURCE_CHARACTERS) return empty("Too long to show", `Download the source to read its ${count(lines.length, "line")}.`);
  const numbers = lines.map((_, index) => index + 1).join("\n");
  return h("div", { class: "source", tabindex: 0 }, h("pre", { class: "quiet", "aria-hidden": "true" }, numbers), h("pre", {}, text));
}

/** @param {string} file @param {string} source */
function sourceDownload(file, source) {
  return action("Download", async () => {
    saveFile(file, new Blob([source], { type: "text/javascript" }));
    return `${file} is downloaded.`;
  });
}

/** What a module shares with others. An import links to its owner. @param {Module} module */
function boundaryCard({ name, exports = [], imports = [], unbounded }) {
  /** @param {string} imported */
  const ownerOf = (imported) => {
    const [owner = ""] = imported.split(".");
    return owner !== "rust" && may("deploy", owner) && href(["modules", owner]);
  };
  /** @type {[string, Child][]} */
  const facts = [["Exports", links(exports, () => false)], ["Imports", unbounded ? "everything" : links(imports, ownerOf)]];
  return card("Exports and imports", h("code", {}, `phalanx modules contract ${name}`),
    unbounded && notice("warn", "An earlier release has stored this version, so it reaches every module's data, and all of its own is open."),
    h("dl", { class: "fields" }, facts.map(([label, value]) => h("div", {}, h("dt", {}, label), h("dd", {}, h("div", {}, value))))));
}

/** @param {Check} check */
function checkCard({ state, percent, aggregates, differing, findings, views, states = [] }) {
  const changes = states.flatMap((type) => type.fields.map((field) => [type.aggregate_type, h("code", {}, field.path || "/"), field.change, field.aggregates]));
  const isRunning = state === "running";
  return card("Check against history", badge(TONES[state] ?? "info", isRunning ? `running, ${Math.floor(percent)} %` : state),
    stats([["Aggregates replayed", aggregates], ["Aggregates that differ", findings.length ? alarm(differing) : differing],
      ["Views that differ", views.length && links(views, (name) => viewNames().includes(name) && href(["views", name]))]]),
    isRunning && h("progress", { max: 100, value: percent, "aria-label": "Check" }),
    changes.length > 0 && table(["Type", "Field", "Change", "Aggregates"], changes),
    findings.length > 0 && table(["Finding"], findings.map((text) => [h("span", { class: "reason" }, text)])));
}

/** @param {Unique} status */
function uniqueCard({ aggregate_type: type, takes_values: takesValues, unfinished_shards: shards, checked, duplicates, unreadable, has_more: hasMore }) {
  /** @param {string[]} ids */
  const linked = (ids) => links(ids, (id) => mayOpen(type, id) && href(["aggregates", type, id]));
  const rows = [...duplicates.map(({ unique, ids }) => [linked(ids), `have the same ${unique}`]),
    ...unreadable.map((id) => [linked([id]), "its unique values cannot be computed"])];
  return card(`Unique values of ${type}`, takesValues && !shards.length ? badge(rows.length ? "warn" : "good", "done") : badge("info", "running"),
    !takesValues && notice("warn", "Commands that set a new unique value get 503 until all aggregates are checked."),
    stats([["Aggregates checked", checked], ["Findings", alarm(rows.length)]]),
    rows.length > 0 && table(["Aggregates", "Finding"], rows),
    hasMore && notice("warn", "There are more findings. They will appear as you fix these."));
}

/**
 * Renders a module's latest log entries. Each refresh replaces them all instead of appending, so that entries removed
 * by a purge also disappear from the page.
 * @param {string} name
 */
async function logs(name) {
  /** @type {{entries: LogEntry[], truncated: boolean, missing: {reason: string}[]}} */
  const { entries, truncated, missing } = await call(path`/v1/modules/${name}/logs?limit=${LOG_ENTRIES}`);
  const rows = entries.toReversed().map((one) => [time(one.time), one.node, one.version, badge(TONES[one.level] ?? "info", one.level),
    h("code", { class: "text" }, one.location), h("span", { class: "reason" }, one.text)]);
  return card("Logs", truncated ? "newest first; earlier entries are left out" : "newest first",
    missing.map(({ reason }) => notice("warn", `Entries are missing: ${reason}.`)),
    rows.length ? table(["Time", "Node", "Version", "Level", "Line", "Text"], rows) : empty("No entries", "Console output and failed calls appear here."));
}

/** @param {States} states */
function stateChanges({ aggregate_type: type, compared, changed, fields }) {
  const lines = fields.map(({ path: field, change, aggregates, example }) => {
    const values = example && `, such as ${type}/${example.aggregate_id} after event ${example.sequence_number}: ${example.before ?? "absent"} → ${example.after ?? "absent"}`;
    return `${field || "The whole state"} is ${change} in ${aggregates} of the sampled aggregates${values ?? ""}`;
  });
  return [`Sampled states of ${type}: ${changed} of ${compared} differ.`, ...lines].join("\n");
}

/** Describes a deployment plan, in paragraphs. @param {Plan} plan */
function planText({ states, views, modules, pending }) {
  return [
    ...states.map(stateChanges),
    ...views.map(({ name, events, estimated, stops_at: stops }) => {
      const meanwhile = stops.length ? ` During the rebuild, the view stops updating as soon as an event of type ${stops.join(" or ")} is stored.` : "";
      return `The view ${name} will be rebuilt from ${estimated ? "about " : ""}${count(events, "event")}.${meanwhile}`;
    }),
    ...modules.map(({ name, detail }) => `The module ${name} ${detail}.`),
    ...pending.map((one) => `${one.name}: ${one.count} pending. This version would ignore a field in ${one.losing} of them.`),
  ];
}

/**
 * Finds the fewest consents with which a version passes its checks.
 * @param {string} target
 * @param {number} version
 * @returns {Promise<{tried: Deployed, refolds: boolean, loses: boolean}>}
 */
async function dryRun(target, version) {
  let refusal;
  for (const loses of [false, true]) {
    for (const refolds of [false, true]) {
      try {
        return { tried: await post(`${target}?dry_run=true&refold=${refolds}&accept_loss=${loses}`, { version }), refolds, loses };
      } catch (error) {
        if (!(error instanceof ApiError && error.problem.code === "module-incompatible")) throw error;
        refusal = error;
      }
    }
  }
  throw refusal;
}

/** @param {string} name @param {number} version */
function activation(name, version) {
  const target = path`/v1/modules/${name}/activate`;
  return action(`Activate version ${version}`, async () => {
    const { tried: { plan, warnings }, refolds, loses } = await dryRun(target, version);
    const effect = refolds
      ? `Version ${version} will recompute the aggregates' current states from their stored events (a refold).`
      : "This version passed the deployment checks. Once active, it will handle every command.";
    const text = h("span", { class: "reason" }, [effect, ...(plan ? planText(plan) : []), ...warnings.map((one) => `Warning: ${one}.`)].join("\n\n"));
    const verb = refolds ? "Refold" : "Activate";
    if (!(await confirm({ title: `Activate version ${version} of ${name}?`, text, verb: loses ? "Accept the loss" : verb }))) return "Nothing was activated.";
    await post(`${target}?refold=${refolds}&accept_loss=${loses}`, { version });
    return `Version ${version} of ${name} is active.`;
  });
}

/** @param {string} name @param {Page} page */
function details(name, { query, signal }) {
  const target = path`/v1/modules/${name}`;
  // Cache the displayed source code, because a version never changes and may be several megabytes.
  let shown = { version: "", source: "" };
  return live(signal, async () => {
    /** @type {Module} */
    const module = await call(target);
    const version = query.get("version") ?? String(module.version);
    if (shown.version !== version) shown = { version, source: await (await send(target + path`/versions/${version}`)).text() };
    const [aggregates, views, publications] = contents(module);
    /** @type {[string, Child][]} */
    const facts = [["Aggregates", aggregates], ["Views", views], ["Publications", publications],
      ["Transactions", links(module.transactions ?? [], (one) => may("transaction", one) && href(["transactions"], { transaction: one }))],
      ["Inboxes", links(module.inboxes ?? [], () => false)],
      ["Calls", links(module.calls ?? [], () => may("operate") && href(["effects"], { state: "calls" }))],
      ["Deployed", deployment(module)], ["SHA-256", h("code", { class: "reason" }, module.sha256)]];
    return [
      card("Active version", `version ${module.version}`,
        h("div", { class: "reason" }, module.description || null),
        h("dl", { class: "fields" }, facts.map(([label, value]) => h("div", {}, h("dt", {}, label), h("dd", {}, h("div", {}, value)))))),
      boundaryCard(module),
      module.check && checkCard(module.check),
      module.unique?.map(uniqueCard),
      module.unique_error && notice("warn", `The status of the unique values is unknown: ${module.unique_error}.`),
      card("Source", [count(module.versions.length, "version"), sourceDownload(`${name}-${version}.js`, shown.source),
        Number(version) !== module.version && activation(name, Number(version))],
        tabs(module.versions.toReversed().map((one) => [
          [`Version ${one}`, one === module.version && [" ", badge("good", "active")]],
          href(["modules", name], { version: one }), String(one) === version])),
        periods(module, Number(version)),
        listing(shown.source)),
    ];
  }).element;
}

/** @param {Page} page */
export function modulesView(page) {
  const [name, part] = page.path;
  if (name) {
    const showsLogs = part === "logs";
    return [
      heading([h("a", { href: href(["modules"]) }, "Modules"), " / ", name]),
      tabs([["Versions", href(["modules", name]), !showsLogs], ["Logs", href(["modules", name, "logs"]), showsLogs]]),
      showsLogs ? live(page.signal, () => logs(name)).element : details(name, page),
    ];
  }
  return [heading("Modules", "Aggregates, views and publications in JavaScript."), card("All modules", null, live(page.signal, list).element)];
}
