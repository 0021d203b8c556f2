// Shows which node holds which shard, with buttons to drain a node and to transfer a shard's leadership.

import { isLed, isUp } from "../app/health.js";
import { monitor } from "../app/monitor.js";
import { call, path, post } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { action } from "../lib/feedback.js";
import { count } from "../lib/format.js";
import { badge, card, time } from "../lib/widgets.js";

/** @import { Cluster, Member, Shard } from "../lib/types.js" */

const HIGHLIGHT_MS = 6000;

/** @param {Member} member */
function drainButton({ id, role }) {
  const target = path`/v1/nodes/${id}/drain`;
  if (role === "draining") {
    return action("Undrain", () => call(target, { method: "DELETE" }).then(() => `Node ${id} may lead again.`), { name: `Undrain node ${id}` });
  }
  const drain = async () => {
    /** @type {{kept?: unknown[]}} */
    const { kept = [] } = await post(target);
    if (kept.length) throw new Error(`Node ${id} is draining, but still leads ${count(kept.length, "shard")}.`);
    return `Node ${id} is drained.`;
  };
  const text = "The node transfers leadership of its shards to other nodes, and leads no shard until it is undrained or restarted. It still answers requests.";
  return action("Drain", drain, { name: `Drain node ${id}`, ask: { title: `Drain node ${id}?`, text, verb: "Drain" } });
}

/** One node's replica of a shard. @param {Member} member @param {Shard} replicated @param {boolean} hasLeader */
function cell(member, { shard, leader, term, voters, learners, followers }, hasLeader) {
  const tile = (/** @type {string} */ kind, /** @type {string} */ title) =>
    h("span", { class: `shard ${kind}`, role: "img", title, "aria-label": title }, shard);
  const name = `Shard ${shard} on node ${member.id}`;
  if (!voters.includes(member.id)) {
    return learners.includes(member.id) ? tile("learner", `${name}: learner`) : tile("absent", `${name}: no replica`);
  }
  if (!isUp(member)) return tile("down", `${name}: ${member.state}`);
  if (!hasLeader) return tile("leaderless", `${name}: no leader with a quorum`);
  if (leader === member.id) {
    const isNew = monitor.moves.some((move) => move.shard === shard && Date.now() - Date.parse(move.time) < HIGHLIGHT_MS);
    return tile(isNew ? "leader moved" : "leader", `${name}: leader in term ${term}`);
  }
  const lag = followers.find(({ node }) => node === member.id)?.lag ?? 0;
  const transfer = () => post(path`/v1/shards/${shard}/transfer`, { to: member.id }).then(() => `Node ${member.id} leads shard ${shard}.`);
  const text = `Node ${leader} is the current leader, and node ${member.id} is ${lag} log entries behind. Commands wait during the transfer.`;
  return action(String(shard), transfer, {
    className: "shard follower",
    name: `Transfer shard ${shard} to node ${member.id}`,
    ask: { title: `Transfer shard ${shard} to node ${member.id}?`, text, verb: "Transfer" },
  });
}

/** @param {Cluster} cluster @param {Shard[]} shards */
export function topology({ members }, shards) {
  const rows = members.map((member) => h("div", { class: "node", role: "group", "aria-label": `Node ${member.id}` },
    h("div", {},
      h("div", { class: "actions" }, h("strong", {}, `Node ${member.id}`),
        isUp(member) ? badge(member.role === "serving" ? "good" : "warn", member.role) : badge("bad", member.state),
        member.disk_full && badge("bad", "disk full")),
      h("small", {}, member.address, (member.zone ?? "default") !== "default" && ` · zone ${member.zone}`,
        isUp(member) && ` · leads ${member.leads}`)),
    h("div", { class: "shards" }, shards.map((shard) => cell(member, shard, isLed(shard, members)))),
    h("div", {}, members.length > 1 && isUp(member) && drainButton(member))));
  const legend = Object.entries({
    leader: "leader",
    follower: "follower",
    down: "down",
    ...(shards.some((shard) => shard.learners.length) && { learner: "learner" }),
    ...(shards.some((shard) => !isLed(shard, members)) && { leaderless: "unavailable" }),
  })
    .map(([kind, text]) => h("span", { class: "legend" }, h("span", { class: `shard ${kind}` }), text));
  return [
    card("Nodes and shards", legend, rows,
      members.length > 1 && h("small", {}, "Choose a follower to make it the shard's leader.")),
    monitor.moves.length > 0 && card("Leader changes", "since this page was opened", h("ul", { class: "plain" },
      monitor.moves.map((move) => h("li", {}, time(move.time), ` Shard ${move.shard} moved from node ${move.from} to node ${move.to}`)))),
  ];
}
