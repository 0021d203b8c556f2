// Bar charts for the result of a group query: horizontal bars, or columns along a time axis. Widths are percentages, so
// that the charts fit any screen.

import { h, svg } from "../lib/dom.js";
import { abbreviate } from "../lib/values.js";

/**
 * @typedef {object} Bar
 * @property {string} label
 * @property {number} value
 * @property {string} text The value as it is shown.
 *
 * @typedef {Bar & {timeMs: number, series: string}} Column
 * @typedef {{element: Element[], drawn: number}} Drawing
 */

const MAX_BARS = 20;
/** The style sheet has this many colours. */
const MAX_SERIES = 6;
const [HEIGHT, MARGIN] = [220, 20];
/** The fraction of a time bucket's width that its columns fill. */
const FILL = 0.8;

/** @param {number} fraction */
function percent(fraction) {
  return `${(fraction * 100).toFixed(3)}%`;
}

/** Returns a function that scales values to the range 0 to 1, on an axis that includes zero. @param {Bar[]} all */
function scaleOf(all) {
  const values = all.map(({ value }) => value);
  const [low, high] = [Math.min(0, ...values), Math.max(0, ...values)];
  return (/** @type {number} */ value) => (value - low) / (high - low || 1);
}

/** @param {Bar[]} all @returns {Drawing} */
export function bars(all) {
  const shown = all.slice(0, MAX_BARS);
  const at = scaleOf(shown);
  const lines = shown.map(({ label, value, text }) => [
    h("bdi", { title: label }, abbreviate(label)),
    svg("svg", { height: 16, "aria-hidden": "true" },
      svg("rect", { x: percent(at(Math.min(0, value))), width: percent(Math.abs(at(value) - at(0))), height: 16, rx: 2 })),
    h("span", { class: "number" }, text),
  ]);
  return { element: [h("div", { class: "bars" }, lines)], drawn: shown.length };
}

/**
 * Draws columns along a time axis. A time bucket without rows leaves a gap.
 * @param {Column[]} all @param {number} bucketMs @returns {Drawing}
 */
export function columns(all, bucketMs) {
  const names = [...new Set(all.map(({ series }) => series))].slice(0, MAX_SERIES);
  const shown = all.filter(({ series }) => names.includes(series)).toSorted((a, b) => a.timeMs - b.timeMs);
  const [first, last] = [shown[0], shown.at(-1)];
  if (!first || !last) return { element: [], drawn: 0 };

  const spanMs = last.timeMs - first.timeMs + bucketMs * FILL;
  const width = (bucketMs * FILL) / spanMs / names.length;
  const at = scaleOf(shown);
  const y = (/** @type {number} */ value) => MARGIN + (1 - at(value)) * (HEIGHT - MARGIN - 1);
  const rule = (/** @type {number} */ value) => svg("line", { x2: "100%", y1: y(value), y2: y(value) });
  const shapes = shown.map(({ label, value, text, timeMs, series }) => svg("rect", {
    class: `series-${names.indexOf(series)}`,
    x: percent((timeMs - first.timeMs) / spanMs + names.indexOf(series) * width),
    y: y(Math.max(0, value)),
    width: percent(width),
    height: Math.abs(y(value) - y(0)),
  }, svg("title", {}, `${label}${series && ` · ${series}`}: ${text}`)));
  const highest = shown.find(({ value }) => value > 0 && at(value) === 1);
  const lowest = shown.find(({ value }) => value < 0 && at(value) === 0);
  const element = [
    svg("svg", { class: "series", height: lowest ? HEIGHT + MARGIN : HEIGHT, "aria-hidden": "true" }, rule(0),
      highest && [rule(highest.value), svg("text", { y: MARGIN - 6 }, highest.text)],
      lowest && [rule(lowest.value), svg("text", { y: HEIGHT + MARGIN - 6 }, lowest.text)], shapes),
    h("div", { class: "heading" }, h("small", {}, first.label), last.timeMs > first.timeMs && h("small", {}, last.label)),
    h("div", { class: "chips" }, names.map((name, index) => name !== "" && h("span", { class: `chip key series-${index}` }, name))),
  ];
  return { element, drawn: shown.length };
}
