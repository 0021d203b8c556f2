// The source list, and each source's partitions and parked messages.

import { href } from "../app/router.js";
import { ApiError, call, path, post } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { action } from "../lib/feedback.js";
import { count } from "../lib/format.js";
import { live } from "../lib/live.js";
import { alarm, badge, card, empty, heading, notice, stats, table, time } from "../lib/widgets.js";

/** @import { Page, Source, SourceProgress, Tone } from "../lib/types.js" */
/** @typedef {{id: string, reason: string, parked_at: string}} Parked */

const MAX_PARKED_ROWS = 100;
/** @type {Record<string, Tone>} */
const TONES = { running: "good", waiting: "info", held: "info", failing: "bad", stopped: "bad" };

/** @param {SourceProgress} progress */
function stateBadge({ state }) {
  return badge(TONES[state] ?? "warn", state);
}

/** @param {SourceProgress} progress */
function lagText({ lag }) {
  if (lag === null) return "unknown";
  return lag ? count(lag, "message") : "up to date";
}

async function list() {
  /** @type {{sources: Source[]}} */
  const { sources } = await call("/v1/sources");
  if (!sources.length) return empty("No sources", ["Add ", h("code", {}, "[sources.NAME]"), " to every node's settings."]);
  return table(["Name", "Topic or stream", "Inbox", "State", "Lag", "Parked", "Blocked"], sources.map((one) => [
    h("a", { class: "id", href: href(["sources", one.name]) }, one.name), `${one.topic} (${one.kind})`, one.inbox,
    stateBadge(one), lagText(one), alarm(one.parked), one.blocked ?? 0]));
}

/** @param {string} target @param {Source} source */
function controls(target, { name, state, partitions }) {
  if (state === "held") return null;
  const resume = (/** @type {string} */ query) => () => post(`${target}/resume${query}`).then(() => `Source ${name} was resumed.`);
  const gaps = [...new Set(partitions.filter((one) => one.has_gap).map((one) => one.reason))];
  const text = `Messages that the broker no longer has will never be applied. The source stopped for this reason: ${gaps.join("; ")}`;
  return [
    gaps.length > 0 && action("Accept the gap", resume("?accept_gap=true"), { ask: { title: "Continue without the missing messages?", text, verb: "Accept" } }),
    state === "paused" ? action("Resume", resume("")) : action("Pause", () => post(`${target}/pause`).then(() => `Source ${name} is paused.`)),
  ];
}

/** @param {string} target @param {Parked[]} parked */
function parkedCard(target, parked) {
  /** @param {"retry" | "skip"} verb @param {Parked[]} messages */
  const attempt = (verb, messages) => async () => {
    const failures = [];
    for (const { id } of messages) {
      try {
        await post(target + path`/parked/${id}/${verb}`);
      } catch (error) {
        // 409 means that this message failed again, and 404 that it has left the list by itself.
        if (!(error instanceof ApiError) || ![404, 409].includes(error.status)) throw error;
        if (error.status === 409) failures.push(error.message);
      }
    }
    if (failures.length) throw new Error(`${count(failures.length, "message")} stayed parked. ${failures[0]}`);
    return `${verb === "skip" ? "Skipped" : "Handled"} ${count(messages.length, "message")}.`;
  };
  const text = "A skipped message cannot be retried later. The messages that it blocks are then applied.";
  const rows = parked.slice(0, MAX_PARKED_ROWS).map((one) => [
    one.id, h("div", { class: "reason" }, one.reason), time(one.parked_at),
    h("div", { class: "actions end" }, action("Retry", attempt("retry", [one])),
      action("Skip", attempt("skip", [one]), { ask: { title: `Skip message ${one.id}?`, text, verb: "Skip" } }))]);
  return card("Parked messages", [
    parked.length > rows.length && `the first ${rows.length} of ${parked.length}`,
    action("Retry all", attempt("retry", parked)),
    action("Skip all", attempt("skip", parked), { ask: { title: `Skip ${count(parked.length, "message")}?`, text, verb: "Skip all" } }),
  ], table(["Partition and offset", "Reason", "Since", ""], rows));
}

/** @param {string} name */
async function details(name) {
  const target = path`/v1/sources/${name}`;
  /** @type {Source} */
  const source = await call(target);
  /** @type {{parked: Parked[]}} */
  const { parked } = source.parked ? await call(`${target}/parked`) : { parked: [] };
  const partitions = source.partitions.map((one) =>
    [one.partition, one.offset, one.end, lagText(one), stateBadge(one), h("div", { class: "reason" }, one.reason)]);
  return [
    card("Status", controls(target, source),
      stats([["State", stateBadge(source)], [source.kind === "nats" ? "Stream" : "Topic", source.topic], ["Inbox", source.inbox],
        ["Node", source.node ?? "none"], ["Lag", lagText(source)], ["Parked", alarm(source.parked)], ["Blocked", source.blocked ?? 0]]),
      source.reason && notice("warn", source.reason)),
    parked.length > 0 && parkedCard(target, parked),
    partitions.length > 0 && card("Partitions", null, table(["Partition", "Next offset", "End", "Lag", "State", "Reason"], partitions)),
  ];
}

/** @param {Page} page */
export function sourcesView({ path: [name], signal }) {
  if (name) return [heading([h("a", { href: href(["sources"]) }, "Sources"), " / ", name]), live(signal, () => details(name)).element];
  return [heading("Sources", "Kafka topics and NATS streams that feed inboxes."), card("All sources", null, live(signal, list).element)];
}
