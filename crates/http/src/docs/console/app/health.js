// Computes the cluster's overall health, and the reasons for it. A check that could not run is listed as a reason too.

import { count, duration } from "../lib/format.js";
import { idleMode, monitor } from "./monitor.js";
import { href } from "./router.js";
import { may, serves, session } from "./session.js";

/** @import { Member, Shard, Tone } from "../lib/types.js" */
/** @import { Status } from "./monitor.js" */
/** @typedef {{tone: Tone, text: string, link?: string}} Reason */

const MAX_VIEW_LAG_S = 10;
const MAX_DELIVERY_LAG_S = 60;
const MAX_SOURCE_LAG_MESSAGES = 10_000;
const MAX_REPLICA_LAG_ENTRIES = 10_000;
/** The doctor's findings that are skipped, because the checks in this file detect the same problems sooner. */
const CHECKED_HERE = ["member-down", "quorum-lost", "disk-full", "sink-failing", "call-failing", "source-failing", "source-stopped"];

/** @param {Member | undefined} member */
export function isUp(member) {
  return member?.state === "this" || member?.state === "connected";
}

/** Whether a shard's leader and a majority of its voters are up. @param {Shard} shard @param {Member[]} members */
export function isLed(shard, members) {
  const up = members.filter(isUp).map((member) => member.id);
  return up.some((id) => id === shard.leader) && 2 * shard.voters.filter((id) => up.includes(id)).length > shard.voters.length;
}

/** @param {Status} status @returns {Generator<Reason>} */
function* ofCluster({ readiness, cluster, shards }) {
  const failed = readiness?.checks.filter((check) => !check.ok && check.check !== idleMode()) ?? [];
  if (failed[0]) {
    const others = failed.length > 1 ? ` (and ${count(failed.length - 1, "other check")})` : "";
    yield { tone: "bad", text: `Node ${session.node} is not ready. ${failed[0].check}: ${failed[0].reason}${others}` };
  }
  if (!cluster) return;
  for (const member of cluster.members) {
    if (!isUp(member)) yield { tone: "warn", text: `Node ${member.id} is ${member.state}${member.reason ? `: ${member.reason}` : "."}` };
    else if (member.role === "unknown") yield { tone: "warn", text: `Node ${member.id} does not report its state.` };
    else if (member.role !== "serving") yield { tone: "info", text: `Node ${member.id} is ${member.role}.` };
    if (member.disk_full) yield { tone: "warn", text: `The disk of node ${member.id} is full.` };
  }
  if (cluster.pending_moves) yield { tone: "info", text: `${count(cluster.pending_moves, "replica")} still to be moved.` };
  for (const advice of cluster.advice ?? []) yield { tone: "info", text: `Advice: ${advice}.` };
  const all = shards?.shards ?? [];
  const leaderless = all.filter((shard) => !isLed(shard, cluster.members)).map((shard) => shard.shard);
  if (leaderless.length) yield { tone: "bad", text: `No leader with a quorum for ${count(leaderless.length, "shard")}: ${leaderless.join(", ")}.` };
  for (const member of cluster.members.filter(isUp)) {
    const lags = all.flatMap((shard) => shard.followers).filter(({ node, lag }) => node === member.id && lag > MAX_REPLICA_LAG_ENTRIES);
    if (lags.length) yield { tone: "warn", text: `Node ${member.id} is far behind in ${count(lags.length, "shard")}.` };
  }
}

/** @param {Status} status @returns {Generator<Reason>} */
function* ofViews({ projections }) {
  for (const store of projections?.stores ?? [projections?.store]) {
    if (store?.standing.state !== "away") continue;
    yield { tone: "warn", text: `The views' database is unavailable (store ${store.name ?? "default"}): ${store.standing.reason ?? "no connection"}` };
  }
  for (const { name, reason } of projections?.unavailable ?? []) yield { tone: "warn", text: `View ${name} is unavailable: ${reason}` };
  for (const { name, state, whole, lag, dead_letters: letters, rebuild } of projections?.projections ?? []) {
    const link = href(["views", name]);
    if (state !== "running") yield { tone: "warn", text: `View ${name} is ${state}.`, link };
    else if (whole === false) yield { tone: "warn", text: `View ${name} is catching up.`, link };
    else if (lag.seconds > MAX_VIEW_LAG_S) yield { tone: "warn", text: `View ${name} is ${duration(lag.seconds)} behind.`, link };
    if (letters) yield { tone: "warn", text: `View ${name} has ${count(letters, "dead letter")}.`, link };
    if (rebuild) yield { tone: rebuild.failure ? "warn" : "info", text: `View ${name} is being rebuilt. ${rebuild.failure ?? ""}`, link };
  }
}

/** @param {Status} status @returns {Generator<Reason>} */
function* ofDelivery({ effects, subscriptions, backup }) {
  if (effects?.paused) yield { tone: "warn", text: "Effects are paused.", link: href(["effects"]) };
  if (effects?.totals.parked) {
    yield { tone: "warn", text: `${count(effects.totals.parked, "effect")} parked.`, link: href(["effects"], { state: "parked" }) };
  }
  for (const { name, state, sink, breaker, parked, lag } of subscriptions?.subscriptions ?? []) {
    const link = href(["subscriptions", name]);
    if (state !== "running") yield { tone: "warn", text: `Subscription ${name} is ${state}.`, link };
    else if (breaker !== "closed") yield { tone: "warn", text: `Subscription ${name} cannot deliver to ${sink}.`, link };
    else if (lag.seconds > MAX_DELIVERY_LAG_S) yield { tone: "warn", text: `Subscription ${name} is ${duration(lag.seconds)} behind.`, link };
    if (parked) yield { tone: "warn", text: `Subscription ${name} has ${count(parked, "dead letter")}.`, link };
  }
  const link = href(["backup"]);
  if (backup?.state === "failing") yield { tone: "warn", text: "The backup is failing.", link };
  else if (backup?.lag && backup.lag.seconds > MAX_DELIVERY_LAG_S + 2 * backup.interval_s) {
    yield { tone: "warn", text: `The backup is ${duration(backup.lag.seconds)} behind.`, link };
  }
}

/** @param {Status} status @returns {Generator<Reason>} */
function* ofSources({ sources }) {
  for (const { name, state, reason, lag, parked } of sources?.sources ?? []) {
    const link = href(["sources", name]);
    if (["failing", "stopped", "paused"].includes(state)) yield { tone: "warn", text: `Source ${name} is ${state}${reason ? `: ${reason}` : "."}`, link };
    else if (lag !== null && lag > MAX_SOURCE_LAG_MESSAGES) yield { tone: "warn", text: `Source ${name} is ${count(lag, "message")} behind.`, link };
    if (parked) yield { tone: "warn", text: `Source ${name} has ${count(parked, "parked message")}.`, link };
  }
}

/** @param {Status} status @returns {Generator<Reason>} */
function* ofCalls({ calls }) {
  const link = href(["effects"], { state: "calls" });
  for (const { name, has_handler: hasHandler, breaker, last_error: error } of calls?.calls ?? []) {
    if (!hasHandler) yield { tone: "warn", text: `Call ${name} has no handler.`, link };
    else if (breaker !== "closed") yield { tone: "warn", text: `Call ${name} is failing${error ? `: ${error}` : "."}`, link };
  }
  if (calls?.calls.length && !calls.complete) yield { tone: "warn", text: "Could not check the calls of every shard.", link };
}

/** @param {Status} status @returns {Generator<Reason>} */
function* ofDoctor({ health }) {
  for (const { code, detail, nodes } of health?.findings ?? []) {
    if (CHECKED_HERE.includes(code)) continue;
    const place = nodes.length ? `Node ${nodes.join(", ")}` : "Cluster";
    yield { tone: "warn", text: `${place}: ${detail.replaceAll("`", "")}.`, link: href(["doctor"]) };
  }
}

/** @returns {{tone: Tone, title: string, reasons: Reason[]}} */
export function verdict() {
  const { status, errors } = monitor;
  if (errors.has("readiness")) {
    const text = `Node ${session.node} cannot be reached, so what is shown may be out of date. Other nodes serve this console too.`;
    return { tone: "bad", title: "No connection", reasons: [{ tone: "bad", text }] };
  }
  if (!status.readiness) return { tone: "quiet", title: "Checking", reasons: [] };
  const reasons = [...ofCluster(status), ...ofDoctor(status), ...ofViews(status), ...ofDelivery(status), ...ofSources(status), ...ofCalls(status)];
  for (const [part, error] of errors) reasons.push({ tone: "warn", text: `Could not check the ${part}. ${error}` });
  if (idleMode() === "sealed") return { tone: "warn", title: "Sealed", reasons };
  if (reasons.some((reason) => reason.tone === "bad")) return { tone: "bad", title: "Unavailable", reasons };
  if (reasons.some((reason) => reason.tone === "warn")) return { tone: "warn", title: "Degraded", reasons };
  const isChecked = status.cluster && (status.health || !serves("/v1/doctor"));
  if (idleMode() && (isChecked || !may("operate"))) return { tone: "info", title: "Standby", reasons };
  if (may("operate")) return isChecked ? { tone: "good", title: "Healthy", reasons } : { tone: "quiet", title: "Checking", reasons };
  const text = "This covers only one node. To see the cluster's health, you need the permission “operate”.";
  return { tone: "info", title: `Node ${session.node} is ready`, reasons: [{ tone: "info", text }] };
}
