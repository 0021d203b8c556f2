// The overview page: health, charts and cluster map.

import { verdict } from "../app/health.js";
import { monitor } from "../app/monitor.js";
import { may } from "../app/session.js";
import { chart } from "../lib/chart.js";
import { h, patch } from "../lib/dom.js";
import { compact, count, duration } from "../lib/format.js";
import { heading } from "../lib/widgets.js";
import { topology } from "./topology.js";

/** @import { Points } from "../lib/chart.js" */
/** @import { Page } from "../lib/types.js" */

function banner() {
  const { tone, title, reasons } = verdict();
  return h("section", { class: `verdict ${tone}`, "aria-label": "Health" }, h("h2", {}, title),
    tone === "good" && h("p", {}, "Every node is connected, every shard has a leader, and nothing needs attention."),
    reasons.length > 0 && h("ul", {}, reasons.map(({ text, link }) => h("li", {}, link ? h("a", { href: link }, text) : text))));
}

function charts() {
  /** @param {"commands" | "latency" | "rejections" | "lag"} name @returns {Points} */
  const points = (name) => monitor.samples.map((sample) => [sample.time, sample[name]]);
  const rate = (/** @type {number} */ value) => `${compact(value)}/s`;
  const scope = monitor.missing.length ? `without node ${monitor.missing.join(", ")}` : "whole cluster";
  return h("div", { class: "charts" },
    may("metrics") && [
      chart({ title: "Commands", scope, tone: "info", points: points("commands"), format: rate }),
      chart({ title: "Latency, p99", scope, tone: "good", points: points("latency"), format: duration }),
      chart({ title: "Rejections", scope, tone: "warn", points: points("rejections"), format: rate }),
    ],
    (may("metrics") || may("operate")) && chart({ title: "View lag", scope: "slowest view", tone: "info", points: points("lag"), format: duration }));
}

/** @param {Page} page */
export function overviewView({ signal }) {
  const element = h("div", { class: "stack" });
  const draw = () => {
    const { cluster, shards } = monitor.status;
    const summary = cluster && `Cluster ${cluster.name} · ${count(cluster.members.length, "node")} · ${count(cluster.shards, "shard")}`;
    const throughput = monitor.eventsPerSecond !== null && ` · ${compact(monitor.eventsPerSecond)} events/s`;
    patch(element, heading("Overview", summary && [summary, throughput]), banner(),
      h("div", { class: monitor.errors.has("readiness") ? "stack stale" : "stack" },
        charts(), cluster && shards && topology(cluster, shards.shards)));
  };
  monitor.addEventListener("update", draw, { signal });
  draw();
  return element;
}
