// The list of views, and each projection's status and operations.

import { reasonsElsewhere } from "../app/health.js";
import { href } from "../app/router.js";
import { may, session, viewNames } from "../app/session.js";
import { call, path, post } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { action } from "../lib/feedback.js";
import { compact, count, duration, lag } from "../lib/format.js";
import { live } from "../lib/live.js";
import { alarm, badge, card, empty, heading, notice, stats, table } from "../lib/widgets.js";
import { parkedCard } from "./parked.js";
import { rowsCard } from "./rows.js";

/** @import { DeadLetter, Page, Projection, Projections, RetriedAll } from "../lib/types.js" */

const DEFAULT_STORE = "default";

/** @param {string} name */
function description(name) {
  return session.api.components.schemas[`${name}.Row`]?.description;
}

/** @param {Projection} projection */
function stateBadge({ state, whole, rebuild }) {
  if (rebuild) return badge("info", `rebuilding, ${Math.floor(rebuild.percent)} %`);
  if (state === "running" && whole === false) return badge("warn", "catching up");
  return badge(state === "running" ? "good" : state === "failing" ? "bad" : "warn", state);
}

/** @param {string} name */
function title(name) {
  return [h("a", { class: "id", href: href(["views", name]) }, name), h("div", {}, h("small", {}, description(name)))];
}

/** @param {Projection} projection */
function storeOf({ store = DEFAULT_STORE, moving_to: next }) {
  return next ? `${store}, moving to ${next}` : store;
}

/** The view's store and the nodes that write to it, if known. @param {Projection} projection */
function placement(projection) {
  const [store, shards] = [storeOf(projection), projection.shards];
  const nodes = [...new Set(shards.flatMap(({ node }) => node ?? []))].toSorted((a, b) => a - b);
  const chip = (/** @type {string} */ subject, /** @type {number | null} */ node) => {
    const held = shards.filter((one) => (one.node ?? null) === node).map(({ shard }) => shard);
    return held.length > 0 && h("span", { class: "chip" }, `${subject} fills ${held.length === 1 ? "shard" : "shards"} ${held.join(", ")}`);
  };
  return h("div", { class: "chips" }, store !== DEFAULT_STORE && h("span", { class: "chip" }, `Store ${store}`),
    nodes.map((node) => chip(`Node ${node}`, node)), nodes.length > 0 && chip("No node", null));
}

/** A view's status leaves its parked events out of its lag. @param {Projection} projection */
function viewLag(projection) {
  return projection.dead_letters && !projection.lag.events ? "held back by parked events" : lag(projection.lag);
}

async function list() {
  if (!may("operate")) return table(["View"], viewNames().map((name) => [title(name)]));
  /** @type {Projections} */
  const { projections, unavailable = [] } = await call("/v1/projections");
  const hasStores = projections.some((one) => storeOf(one) !== DEFAULT_STORE);
  return [
    unavailable.map(({ name, reason }) => notice("bad", `View ${name} is unavailable: ${reason}`)),
    table(["View", ...(hasStores ? ["Store"] : []), "State", "Lag", "Events/s", "Parked"], projections.map((one) => [
      title(one.name), ...(hasStores ? [storeOf(one)] : []),
      [stateBadge(one), one.kept_rows && [" ", badge("warn", "kept rows")]], viewLag(one), compact(one.events_per_second), alarm(one.dead_letters)])),
  ];
}

/** @param {string} target The path of the projection. @param {number} node @param {string} verb */
async function attemptAll(target, node, verb) {
  let [attempted, failed, skipped, reason, cursor] = [0, 0, 0, "", ""];
  do {
    /** @type {RetriedAll} */
    const part = await post(`${target}/dead-letters/${verb}?node=${node}${cursor && path`&cursor=${cursor}`}`);
    attempted += part.attempted;
    failed += part.failed;
    skipped += part.skipped ?? 0;
    reason ||= part.reason ?? "";
    cursor = part.next_cursor ?? "";
  } while (cursor);
  if (skipped && failed) throw new Error(`Skipped ${count(skipped, "event")}, which leaves ${count(failed, "parked event")}: ${reason}`);
  if (skipped) return `Skipped ${count(skipped, "event")}.`;
  if (failed) throw new Error(`${failed} of ${count(attempted, "parked event")} failed again: ${reason}`);
  return `${count(attempted, "parked event")} resolved.`;
}

/** @param {string} name @param {string | undefined} chosen The node that the address names. */
async function operations(name, chosen) {
  const target = path`/v1/projections/${name}`;
  /** @type {Projection & {node: number}} */
  const projection = await call(chosen ? target + path`?node=${chosen}` : target);
  /** @type {{dead_letters: DeadLetter[]}} */
  const letters = projection.dead_letters ? await call(`${target}/dead-letters?node=${projection.node}`) : { dead_letters: [] };
  const { state, rebuild, shards, node } = projection;
  const order = (/** @type {string} */ verb, /** @type {string} */ done) => () => post(`${target}/${verb}?node=${node}`).then(() => `View ${name} ${done}.`);
  const text = "All events are read again. Queries use the current rows until the new ones are complete.";
  const failures = new Set([rebuild?.failure, ...shards.map((shard) => shard.failure)].filter(Boolean));
  return [
    reasonsElsewhere(name, node).map((reason) => notice("warn", h("a", { href: reason.link }, reason.text))),
    card(`Projection on node ${node}`, [
      state === "paused" ? action("Resume", order("resume", "is running")) : action("Pause", order("pause", "is paused")),
      !rebuild && action("Rebuild", order("rebuild", "is being rebuilt"), { ask: { title: `Rebuild ${name}?`, text, verb: "Rebuild" } }),
    ],
    stats([["State", stateBadge(projection)], ["Lag", viewLag(projection)], ["Events/s", compact(projection.events_per_second)], ["Parked", alarm(projection.dead_letters)]]),
    placement(projection),
    rebuild && h("div", {}, h("progress", { max: 100, value: rebuild.percent, "aria-label": "Rebuild" }),
      h("small", {}, `${count(rebuild.events_left, "event")} left`, rebuild.seconds_left !== null && `, about ${duration(rebuild.seconds_left)}`)),
    projection.kept_rows && notice("warn", "A deployment has kept rows that earlier code wrote. They may differ from a replay until the view is rebuilt."),
    projection.skipped_events ? notice("warn", `The rows lack ${count(projection.skipped_events, "skipped event")}.`) : null,
    [...failures].map((reason) => notice("bad", reason))),
    parkedCard("Parked events", target, letters.dead_letters, projection.dead_letters, (verb) => attemptAll(target, node, verb), projection),
  ];
}

/** @param {Page} page */
export function viewsView(page) {
  const [name, node] = page.path;
  if (!name) return [heading("Views", "Read models that follow the events."), card("All views", null, live(page.signal, list).element)];
  if (!viewNames().includes(name)) return empty(`There is no view “${name}”`, "If it exists, your roles do not give you access to it.");
  return [
    heading([h("a", { href: href(["views"]) }, "Views"), " / ", name], description(name)),
    may("operate") && live(page.signal, () => operations(name, node?.replace("node-", ""))).element,
    may("view", name) && rowsCard(name, page),
  ];
}
