// Draws a saga: the events of one correlation in a lane per aggregate, with an arrow from each cause.
//
// There is no index by correlation id. The chain is found by following causation ids, and by reading on
// in each aggregate that they name.

import { href } from "../app/router.js";
import { aggregateLink, may, typeNamed } from "../app/session.js";
import { call, path } from "../lib/api.js";
import { h, svg } from "../lib/dom.js";
import { count, duration } from "../lib/format.js";
import { live } from "../lib/live.js";
import { inline } from "../lib/values.js";
import { card, empty, table, time } from "../lib/widgets.js";

/** @import { CloudEvent } from "../lib/types.js" */
/** @import { AggregatePage } from "./aggregate.js" */

const MAX_READS = 30;
const MAX_EVENTS = 100;
const REFRESH_MS = 5000;
const [BOX, ROW, HEIGHT] = [200, 62, 44];
const PHONE = matchMedia("(max-width: 720px)");

/** The event that caused one, unless a client did. @param {CloudEvent} event */
export function causeOf({ causationid = "" }) {
  const [, type = "", id = "", sequence] = /^([^/ ]+)\/([^/ ]+)\/(\d+)$/.exec(causationid) ?? [];
  return typeNamed(type) ? { type, id, name: `${type}/${id}`, sequence: Number(sequence) } : null;
}

/** @param {CloudEvent} event */
export function aggregateOf(event) {
  return event.id.slice(0, event.id.lastIndexOf("/"));
}

/** The related events in the order of time, each after its cause. @param {CloudEvent} start */
async function chainOf(start) {
  /** @type {Map<string, CloudEvent>} */
  const found = new Map();
  const wanted = new Set([`${aggregateOf(start)}/${Number(start.sequence)}`]);
  let [reads, isPartial] = [0, false];
  // A Set's iterator also visits what is added meanwhile.
  for (const eventId of wanted) {
    const [type = "", id = "", sequence] = eventId.split("/");
    if (found.has(eventId)) continue;
    if (!may("history", type, id) || ++reads > MAX_READS || found.size >= MAX_EVENTS) {
      isPartial = true;
      continue;
    }
    /** @type {CloudEvent[]} */
    const events = await call(path`/v1/aggregates/${type}/${id}/events?from_sequence=${sequence}&limit=${MAX_EVENTS}`).catch((error) =>
      // A client's idempotency key may look like an event's id.
      (error.status === 404 || error.status === 400 ? [] : Promise.reject(error)));
    isPartial ||= events.length >= MAX_EVENTS && events.at(-1)?.correlationid === start.correlationid;
    for (const event of events.filter((one) => one.correlationid === start.correlationid)) {
      found.set(event.id, event);
      if (causeOf(event)) wanted.add(event.causationid ?? "");
    }
  }
  /** @type {Set<CloudEvent>} */
  const ordered = new Set();
  const place = (/** @type {CloudEvent | undefined} */ event) => {
    if (!event || !found.delete(event.id)) return;
    place(found.get(event.causationid ?? ""));
    ordered.add(event);
  };
  [...found.values()].toSorted((a, b) => Date.parse(a.time) - Date.parse(b.time) || a.sequence.localeCompare(b.sequence)).forEach(place);
  return { events: [...ordered], isPartial };
}

/** @param {string} text @param {number} length */
function shorten(text, length) {
  return text.length > length ? `${text.slice(0, length - 1)}…` : text;
}

/** @param {CloudEvent[]} events @param {CloudEvent} chosen */
function diagram(events, chosen) {
  const lanes = [...new Set(events.map(aggregateOf))];
  // Each box has a row of its own, so on a phone the lanes can overlap. Their names then take two rows.
  const [spacing, stagger] = PHONE.matches ? [130, 18] : [250, 0];
  const top = 40 + stagger;
  const [width, height] = [(lanes.length - 1) * spacing + BOX + 4, top + events.length * ROW];
  const centre = (/** @type {string} */ lane) => lanes.indexOf(lane) * spacing + BOX / 2 + 2;
  const boxes = events.map((event, row) => ({ event, x: centre(aggregateOf(event)), y: top + row * ROW }));
  const began = Date.parse(events[0]?.time ?? "");
  const arrows = boxes.map(({ event, x, y }) => {
    const from = boxes.find((box) => box.event.id === event.causationid);
    if (!from) return null;
    const side = Math.sign(x - from.x);
    const start = side ? `M${from.x + (side * BOX) / 2},${from.y + HEIGHT / 2}H${x - side * 10}q${side * 10},0 ${side * 10},10` : `M${x},${from.y + HEIGHT}`;
    return svg("path", { class: "arrow", d: `${start}V${y - 2}m-4,-6l4,6l4,-6` });
  });
  return h("div", { class: "table" }, svg("svg", { class: "saga", width, height, role: "group", "aria-label": "Chain of causes" },
    lanes.map((lane, index) => [
      svg("text", { class: "lane", x: centre(lane), y: 16 + (index % 2) * stagger }, shorten(lane, 28)),
      svg("path", { class: "lifeline", d: `M${centre(lane)},${top - 14}V${height}` })]),
    arrows,
    boxes.map(({ event, x, y }) =>
      svg("a", { href: href(["aggregates", ...aggregateOf(event).split("/")], { at: Number(event.sequence) }), class: event.id === chosen.id && "chosen" },
        svg("rect", { x: x - BOX / 2, y, width: BOX, height: HEIGHT, rx: 8 }),
        svg("text", { class: "name", x, y: y + 19 }, shorten(event.type, 24)),
        svg("text", { x, y: y + 35 }, `event ${Number(event.sequence)} · +${duration(Math.max(0, Date.parse(event.time) - began) / 1000)}`)))));
}

/** @param {AggregatePage} page */
export function causesTab({ target, query, signal }) {
  const at = query.get("at");
  const chain = live(signal, async () => {
    /** @type {CloudEvent[]} */
    const [start] = await call(`${target}/events?order=desc&limit=1${at ? path`&from_sequence=${at}` : ""}`).catch((error) =>
      (error.problem?.code === "aggregate-not-found" ? [] : Promise.reject(error)));
    if (!start) return empty("It does not exist yet");
    const { events, isPartial } = await chainOf(start);
    return [
      card("Chain of causes", `${count(events.length, "event")} around event ${Number(start.sequence)}`, diagram(events, start),
        events.length === 1 && !isPartial && h("small", {}, "No other event is known to belong to this one."),
        isPartial && h("small", {}, "This is a part of the chain: the rest is too long, or not allowed by your roles.")),
      card("Steps", null, table(["Time", "Aggregate", "Command", "Event", "Data"], events.map((event) =>
        [time(event.time), aggregateLink(aggregateOf(event), Number(event.sequence)), event.command, event.type, inline(event.data)]))),
    ];
  }, REFRESH_MS);
  PHONE.addEventListener("change", chain.refresh, { signal });
  return chain.element;
}
