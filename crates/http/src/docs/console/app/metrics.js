// Computes the cluster's rates and latency from two samples of the members' counters.

/** @import { Activity, NodeActivity } from "../lib/types.js" */
/** @typedef {Activity & {time: number}} Reading */

/**
 * Estimates a latency quantile from the histogram buckets, interpolating within a bucket as Prometheus does.
 * @param {[NodeActivity, NodeActivity][]} pairs @param {number} share
 */
function quantile(pairs, share) {
  const upTo = (/** @type {number} */ bound) => added(pairs, (node) => node.latency.findLast(({ seconds }) => seconds <= bound)?.requests ?? 0);
  const rank = added(pairs, (node) => node.requests) * share;
  if (rank <= 0) return null;
  let lower = 0;
  for (const upper of new Set(pairs.flatMap(([, now]) => now.latency.map(({ seconds }) => seconds)).toSorted((a, b) => a - b))) {
    if (upTo(upper) >= rank) return lower + ((upper - lower) * (rank - upTo(lower))) / (upTo(upper) - upTo(lower));
    lower = upper;
  }
  return lower;
}

/** @param {[NodeActivity, NodeActivity][]} pairs @param {(node: NodeActivity) => number} counter */
function added(pairs, counter) {
  return pairs.reduce((sum, [before, now]) => sum + counter(now) - counter(before), 0);
}

/** Rates across members that are in both samples and have not restarted; null if none. @param {Reading} before @param {Reading} now */
export function rates(before, now) {
  const seconds = (now.time - before.time) / 1000;
  /** @type {[NodeActivity, NodeActivity][]} */
  const pairs = now.nodes.flatMap((node) => {
    const earlier = before.nodes.find((one) => one.node === node.node);
    return earlier && earlier.commands <= node.commands && earlier.requests <= node.requests ? [[earlier, node]] : [];
  });
  if (seconds <= 0 || !pairs.length) return null;
  return {
    commands: added(pairs, (node) => node.commands) / seconds,
    rejections: added(pairs, (node) => node.rejections) / seconds,
    latency: quantile(pairs, 0.99),
  };
}
