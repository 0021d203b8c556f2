// Presents the doctor's verdict on the cluster's health. The node computes it, so this file has no thresholds.

import { idleMode, monitor } from "./monitor.js";
import { href } from "./router.js";
import { may, session } from "./session.js";

/** @import { Member, Shard, Tone } from "../lib/types.js" */
/** @import { Finding, Verdict } from "../views/doctor.js" */
/** @typedef {{text: string, link?: string}} Reason */
/** @typedef {{tone: Tone, title: string}} Summary */

/** @type {Record<Verdict, Summary>} */
export const VERDICTS = {
  healthy: { tone: "good", title: "Healthy" },
  standby: { tone: "info", title: "Standby" },
  degraded: { tone: "warn", title: "Degraded" },
  unavailable: { tone: "bad", title: "Unavailable" },
  sealed: { tone: "warn", title: "Sealed" },
};

/** @param {Member | undefined} member */
export function isUp(member) {
  return member?.state === "this" || member?.state === "connected";
}

/** Whether a shard's leader and a majority of its voters are up. @param {Shard} shard @param {Member[]} members */
export function isLed(shard, members) {
  const up = members.filter(isUp).map((member) => member.id);
  return up.some((id) => id === shard.leader) && 2 * shard.voters.filter((id) => up.includes(id)).length > shard.voters.length;
}

/** The page on which an operator deals with a reason. @param {Finding} reason */
function linkTo({ code, name, nodes }) {
  const [area] = code.split("-");
  // With SQLite, each node has its own copy of a view.
  if (name && area === "view" && nodes.length && !nodes.includes(Number(session.node))) return href(["views", name, `node-${nodes[0]}`]);
  if (name) return href([area === "sink" ? "subscriptions" : `${area}s`, name]);
  if (code === "effects-parked") return href(["effects"], { state: "parked" });
  if (code === "effects-rejected") return href(["effects"], { state: "rejected" });
  if (area === "call") return href(["effects"], { state: "calls" });
  return href([area === "effects" || area === "backup" ? area : "doctor"]);
}

/** @param {Finding} reason @returns {Reason} */
function present(reason) {
  const text = `${reason.nodes.length ? `Node ${reason.nodes.join(", ")}: ` : ""}${reason.detail.replaceAll("`", "")}.`;
  return { text: text.charAt(0).toUpperCase() + text.slice(1), link: linkTo(reason) };
}

/** The verdict's reasons in the copies of a view on other nodes than `node`. @param {string} view @param {number} node */
export function reasonsElsewhere(view, node) {
  const reasons = monitor.status.health?.reasons ?? [];
  return reasons.filter(({ code, name, nodes }) => code.startsWith("view-") && name === view && !nodes.includes(node)).map(present);
}

/** What the node's readiness alone tells, when the doctor gives no verdict. @param {string} why @returns {Summary & {reasons: Reason[]}} */
function ofReadiness(why) {
  const mode = idleMode();
  const failed = monitor.status.readiness?.checks.find((check) => !check.ok && check.check !== mode);
  if (failed && mode !== "sealed") {
    return { ...VERDICTS.unavailable, reasons: [{ text: `Node ${session.node} is not ready. ${failed.check}: ${failed.reason}` }] };
  }
  const reasons = [{ text: `This covers only one node. ${why}` }];
  return mode ? { ...VERDICTS[mode], reasons } : { tone: "info", title: `Node ${session.node} is ready`, reasons };
}

/** @returns {Summary & {reasons: Reason[]}} */
export function verdict() {
  const { status: { readiness, health, cluster }, errors } = monitor;
  if (errors.has("readiness")) {
    const text = `Node ${session.node} cannot be reached, so what is shown may be out of date. Other nodes serve this console too.`;
    return { tone: "bad", title: "No connection", reasons: [{ text }] };
  }
  if (!readiness) return { tone: "quiet", title: "Checking", reasons: [] };
  if (!may("operate")) return ofReadiness("To see the cluster's health, you need the permission “operate”.");
  if (errors.has("health")) return { tone: "warn", title: "Unknown", reasons: [{ text: `Could not ask the doctor. ${errors.get("health")}` }] };
  if (!health) return { tone: "quiet", title: "Checking", reasons: [] };
  const advice = (cluster?.advice ?? []).map((text) => ({ text: `Advice: ${text}.` }));
  return { ...VERDICTS[health.verdict], reasons: [...health.reasons.map(present), ...advice] };
}
