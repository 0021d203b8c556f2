// A small line chart of the last few minutes.

import { h, svg } from "./dom.js";
import { duration } from "./format.js";

/** @import { Tone } from "./types.js" */

export const WINDOW_MS = 300_000;
const MIN_WINDOW_MS = 30_000;
/** A longer gap between samples breaks the line. */
const MAX_GAP_MS = 15_000;
const [WIDTH, HEIGHT] = [300, 70];

/** @typedef {[timeMs: number, value: number | null][]} Points */

/** Splits points into runs without gaps. @param {Points} points */
function runs(points) {
  /** @type {[number, number][][]} */
  const all = [];
  let last = -Infinity;
  for (const [time, value] of points) {
    if (value !== null && time - last > MAX_GAP_MS) all.push([]);
    if (value !== null) all.at(-1)?.push([time, value]);
    last = value === null ? -Infinity : time;
  }
  return all;
}

/** @param {{title: string, scope: string, tone: Tone, points: Points, format: (value: number) => string}} options */
export function chart({ title, scope, tone, points, format }) {
  const end = points.at(-1)?.[0] ?? 0;
  const span = Math.max(MIN_WINDOW_MS, end - (points[0]?.[0] ?? end));
  const peak = Math.max(0, ...points.map(([, value]) => value ?? 0));
  const x = (/** @type {number} */ time) => (WIDTH * (1 - (end - time) / span)).toFixed(1);
  const y = (/** @type {number} */ value) => (HEIGHT - 1 - (peak ? (value / peak) * (HEIGHT - 8) : 0)).toFixed(1);
  const shapes = runs(points).map((run) => {
    const line = `M${run.map(([time, value]) => `${x(time)},${y(value)}`).join("L")}h0`;
    return [svg("path", { class: "area", d: `${line}V${HEIGHT}H${x(run[0]?.[0] ?? end)}Z` }), svg("path", { class: "line", d: line })];
  });
  const latest = points.at(-1)?.[1] ?? null;
  return h("figure", { class: `card chart ${tone}`, "aria-label": title },
    h("figcaption", {}, h("span", {}, title), h("small", {}, `last ${duration(Math.round(span / 1000))}`),
      h("strong", {}, latest === null ? "–" : format(latest))),
    svg("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": "true" }, shapes),
    h("footer", {}, h("span", {}, scope), h("span", {}, `peak ${format(peak)}`)));
}
