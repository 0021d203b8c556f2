// Erases an aggregate, and shows the progress of purges: for one aggregate, and for the whole cluster.

import { may } from "../app/session.js";
import { ApiError, call, post } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { action } from "../lib/feedback.js";
import { count } from "../lib/format.js";
import { live } from "../lib/live.js";
import { badge, card, heading, notice, stats, table } from "../lib/widgets.js";

/** @import { Page } from "../lib/types.js" */
/** @import { AggregatePage } from "./aggregate.js" */
/** @typedef {{state: "erased" | "purged", waiting_for: string[]}} Erasure */
/** @typedef {{erased: number, due: number, blocked: number, shards: number, shards_purged: number, waiting_for: string[], views_to_rebuild?: Record<string, number[]>}} Purges */

/** Explanations of `waiting_for` entries, by their first word. @type {Record<string, string>} */
const OBSTACLES = {
  purge: "No purge has included this aggregate yet.",
  effects: "An effect of an erased aggregate is pending or parked.",
  node: "This member is still purging, or is not responding.",
  backup: "The backup still holds the data, perhaps as old versions, or does not answer.",
  timeline: "This backup folder belongs to another timeline, and may still hold erased data. Delete the folder.",
  standby: "The standby with this timeline has not confirmed the purge. If it is gone for good, run phalanx standby forget.",
};

/** Null if the aggregate is not erased. @param {string} target @returns {Promise<Erasure | null>} */
async function readErasure(target) {
  try {
    return await call(`${target}/erasure`);
  } catch (error) {
    if (error instanceof ApiError && error.problem.code === "not-erased") return null;
    throw error;
  }
}

/** @param {AggregatePage} page */
function eraseButton({ type, id, target }) {
  const name = `${type.name}/${id}`;
  const erase = async () => {
    /** @type {{outcome?: {rejections: string[]}}} */
    const { outcome } = await post(`${target}/erase?wait=5s`);
    if (outcome?.rejections.includes("erasure-refused")) {
      throw new Error(`${name} is erased, but a dependent aggregate refused to be erased.`);
    }
    return `${name} is erased.`;
  };
  const text = "Its events and its state become unreadable, and its id can never be used again. A running cluster cannot undo this.";
  return action("Erase", erase, { ask: { title: `Erase ${name}?`, text, verb: "Erase" } });
}

async function startPurge() {
  /** @type {{aggregates: number}} */
  const { aggregates } = await post("/v1/erasures/purge");
  return `The purge of ${count(aggregates, "aggregate")} has started.`;
}

function purgeButton() {
  const text = "This permanently removes the data of all erased aggregates, and rebuilds the views of their types. A restore cannot bring the data back.";
  return action("Purge now", startPurge, { ask: { title: "Purge all erased aggregates?", text, verb: "Purge" } });
}

/** @param {string[]} obstacles */
function obstacleTable(obstacles) {
  return table(["Waiting for", "Why"], obstacles.map((name) => [name, OBSTACLES[name.split("-")[0] ?? ""]]));
}

/** @param {AggregatePage} page */
async function draw(page) {
  const erasure = await readErasure(page.target);
  if (!erasure) {
    return card("Erasure", eraseButton(page), h("p", {}, "An erasure hides this aggregate at once, if its type allows that. The next purge removes its data."));
  }
  if (erasure.state === "purged") {
    return card("Erasure", badge("good", "purged"), notice("good", "This aggregate's data has been removed from every member and from the backup."));
  }
  const { waiting_for: obstacles } = erasure;
  return card("Erasure", [badge("warn", "erased"), obstacles.includes("purge") && may("operate") && purgeButton()],
    obstacleTable(obstacles));
}

/** @param {AggregatePage} page */
export function erasureTab(page) {
  return live(page.signal, () => draw(page)).element;
}

async function drawPurges() {
  /** @type {Purges} */
  const { erased, due, blocked, shards, shards_purged: finished, waiting_for: obstacles, views_to_rebuild: views } = await call("/v1/erasures");
  return card("Pending purges", erased > 0 && purgeButton(),
    stats([["Awaiting the next purge", erased], ["Due in the running purge", due], ["Blocked by effects", blocked], ["Unconfirmed shards", `${shards - finished} of ${shards}`]]),
    obstacles.length > 0 && obstacleTable(obstacles),
    views !== undefined && h("p", {}, `Views to rebuild: ${Object.keys(views).join(", ")}.`),
    erased + due + blocked + obstacles.length === 0 && notice("good", "All erased aggregates have been purged."));
}

/** @param {Page} page */
export function purgesView({ signal }) {
  return [heading("Purges", "An erased aggregate is hidden at once. Its data stays on disk until a purge."), live(signal, drawPurges).element];
}
