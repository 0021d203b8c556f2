// The backup's progress, and the standbys that follow it.

import { idleMode } from "../app/monitor.js";
import { call } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { duration, lag } from "../lib/format.js";
import { live } from "../lib/live.js";
import { badge, card, empty, heading, notice, stats, table } from "../lib/widgets.js";

/** @import { Backup, Page } from "../lib/types.js" */

/**
 * @typedef {{state: "off" | "copying" | "following" | "failing" | "promoted", cause: string | null, lag_seconds: number | null,
 *   findings?: {kind: "objection" | "difference", detail: string}[]}} Progress
 */
/**
 * @typedef {Progress & {source_timeline: number | null, blockers: string[], source_lost: boolean, drill?: boolean, left_out: string[], seal: number | null, retired?: boolean,
 *   successor: number | null, standbys: (Progress & {name: string, silent_seconds: number})[]}} Switch
 */

const MAX_ERRORS = 3;
/** A standby that has not reported for this long is shown as silent. The doctor and the alerts use the same limit. */
const MAX_SILENCE_S = 300;

/** @param {Progress} progress */
function stateOf({ state }) {
  return badge(state === "failing" ? "bad" : state === "copying" ? "info" : "good", state);
}

/** @param {Progress} progress */
function lagOf({ state, lag_seconds: seconds }) {
  if (state === "promoted") return "none";
  return seconds === null ? "unknown" : duration(seconds);
}

/**
 * @param {Progress} progress
 * @param {string} prefix
 */
function findingsOf({ cause, findings = [] }, prefix) {
  return findings.filter(({ detail }) => detail !== cause).map(({ kind, detail }) =>
    kind === "objection" ? notice("bad", `${prefix}Objection: ${detail}`) : notice("warn", `${prefix}Difference: ${detail}`));
}

/** Renders this cluster's progress if it is a standby, and the standbys that follow this cluster. */
async function drawStandby() {
  /** @type {Switch} */
  const status = await call("/v1/standby");
  const { state, cause, seal, successor, standbys } = status;
  if (state === "off" && seal === null && successor === null && !standbys.length) return card("Standby", null, empty("No standby follows this cluster"));
  return card("Standby", null,
    state !== "off" && [
      stats([["State", stateOf(status)], ["Lag", lagOf(status)], ["Source's timeline", status.source_timeline ?? "unknown"]]),
      cause && notice("bad", cause),
      findingsOf(status, ""),
      state === "following" && status.blockers.map((blocker) => notice("warn", `Not ready to take over: ${blocker}`)),
      status.source_lost && notice("info", "This cluster was promoted after its source cluster was lost."),
      status.drill && notice("warn", "This cluster was promoted for a drill. It cannot take over, and no purge reaches it: delete it afterwards."),
      status.left_out.map((text) => notice("warn", `Left out: ${text}`)),
    ],
    successor !== null && notice("warn", `A standby (timeline ${successor}) has taken over from this cluster.`),
    successor === null && status.retired && notice("warn", "A standby has taken over from this cluster."),
    successor === null && seal !== null && !status.retired && notice("warn", "A switch to a standby has begun. Finish it with ", h("code", {}, "phalanx standby promote"),
      ", or cancel the switch with ", h("code", {}, "phalanx cluster unseal"), "."),
    standbys.length > 0 && table(["Name", "State", "Lag", "Last report"], standbys.map((one) => [
      one.name, successor === null && one.silent_seconds > MAX_SILENCE_S ? badge("bad", "silent") : stateOf(one), lagOf(one), `${duration(one.silent_seconds)} ago`])),
    standbys.map((one) => one.cause && notice("bad", `${one.name}: ${one.cause}`)),
    standbys.flatMap((one) => findingsOf(one, `${one.name}: `)));
}

async function draw() {
  /** @type {Backup} */
  const backup = await call("/v1/backup");
  if (backup.drill) return card("Store", null, empty("The backup is off", ["This cluster was created with ", h("code", {}, "--drill"), "."]));
  if (!backup.lag && idleMode() === "standby") return card("Store", null, empty("The backup is off", "A standby's own backup begins at its promotion."));
  if (!backup.lag) return card("Store", null, empty("The backup is off", ["Set ", h("code", {}, "[backup] url"), " on every node to turn it on."]));
  // Deduplicate: shards usually share one error.
  const errors = [...new Set(backup.shards.flatMap((shard) => shard.error ?? []))].slice(0, MAX_ERRORS);
  return [
    card("Store", h("span", { class: "text" }, backup.url), stats([
      ["State", badge(backup.state === "running" ? "good" : "bad", backup.state)], ["Lag", lag(backup.lag)], ["Interval", duration(backup.interval_s)]]),
    errors.map((error) => notice("bad", error))),
    card("Shards", null, table(["Shard", "Leader", "Committed", "Stored", "Lag", "State"], backup.shards.map((shard) => [
      shard.shard, `node ${shard.leader}`, shard.committed, shard.stored ?? "unknown", lag(shard.lag),
      shard.error ? h("span", { title: shard.error }, badge("bad", "failing")) : badge("good", "running")]))),
  ];
}

/** @param {Page} page */
export function backupView({ signal }) {
  return [heading("Backup", "The lag shows what would be lost if all disks failed now."), live(signal, draw).element,
    live(signal, drawStandby).element];
}
