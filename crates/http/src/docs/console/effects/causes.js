// Draws a saga: its steps in one column per aggregate, with an arrow from each cause.

import { href } from "../app/router.js";
import { aggregateLink, maySearch, nameOf } from "../app/session.js";
import { call, path } from "../lib/api.js";
import { h, svg } from "../lib/dom.js";
import { count, duration } from "../lib/format.js";
import { live } from "../lib/live.js";
import { rawButton } from "../lib/raw.js";
import { abbreviate, inline } from "../lib/values.js";
import { badge, card, empty, notice, table, time } from "../lib/widgets.js";
import { chainOf } from "./chain.js";

/** @import { CloudEvent, SagaStep, Tone } from "../lib/types.js" */
/** @import { AggregatePage } from "../views/aggregate.js" */
/** @import { Link } from "./chain.js" */

const REFRESH_MS = 5000;
const [BOX, ROW, HEIGHT] = [200, 62, 44];
const PHONE = matchMedia("(max-width: 720px)");
/** @type {Record<SagaStep["state"], Tone>} */
const TONES = { pending: "info", parked: "bad", done: "good", rejected: "bad", discarded: "warn" };

/** @param {string} text @param {number} length */
function shorten(text, length) {
  return text.length > length ? `${text.slice(0, length - 1)}…` : text;
}

/** @param {SagaStep} step */
function outcomeOf({ state, rejection }) {
  if (state === "discarded") return "skipped";
  return state === "rejected" ? `rejected: ${rejection}` : state;
}

/** @param {Link[]} links @param {CloudEvent} chosen */
function diagram(links, chosen) {
  const lanes = [...new Set(links.map((link) => link.aggregate))];
  // Each box has a row of its own, so on a phone the columns can overlap. The column headings then alternate between
  // two heights, so that they do not collide.
  const [spacing, stagger] = PHONE.matches ? [130, 32] : [lanes.length > 4 ? 210 : 250, 0];
  const top = 54 + stagger;
  const [width, height] = [(lanes.length - 1) * spacing + BOX + 4, top + links.length * ROW];
  const centre = (/** @type {string} */ lane) => lanes.indexOf(lane) * spacing + BOX / 2 + 2;
  const boxes = links.map((link, row) => ({ link, x: centre(link.aggregate), y: top + row * ROW }));
  const began = Date.parse(links[0]?.time ?? "");
  const arrows = boxes.map(({ link, x, y }) => {
    const from = boxes.find((box) => box.link.id === link.cause);
    if (!from) return null;
    const side = Math.sign(x - from.x);
    const start = side ? `M${from.x + (side * BOX) / 2},${from.y + HEIGHT / 2}H${x - side * 10}q${side * 10},0 ${side * 10},10` : `M${x},${from.y + HEIGHT}`;
    return svg("path", { class: "arrow", d: `${start}V${y - 2}m-4,-6l4,6l4,-6` });
  });
  const box = (/** @type {typeof boxes[number]} */ { link: { aggregate, event, step }, x, y }) => {
    const content = (/** @type {string} */ name, /** @type {string} */ caption) => [
      svg("title", {}, `${name}, ${caption}`),
      svg("rect", { x: x - BOX / 2, y, width: BOX, height: HEIGHT, rx: 8 }),
      svg("text", { class: "name", x, y: y + 19 }, shorten(name, 24)),
      svg("text", { x, y: y + 35 }, shorten(caption, 34))];
    if (step) return svg("g", { class: `step ${TONES[step.state]}` }, content(step.command, outcomeOf(step)));
    const at = Number(event.sequence);
    return svg("a", { href: href(["aggregates", ...aggregate.split("/")], { at }), class: event.id === chosen.id && "chosen" },
      content(event.type, `event ${at} · +${duration(Math.max(0, Date.parse(event.time) - began) / 1000)}`));
  };
  return h("div", { class: "table" }, svg("svg", { class: "saga", width, height, role: "group", "aria-label": "Chain of causes" },
    lanes.map((lane, index) => [
      nameOf(lane).split("/").map((part, line) => svg("text", { class: "lane", x: centre(lane), y: 16 + line * 15 + (index % 2) * stagger },
        svg("title", {}, lane), shorten(abbreviate(part), 27))),
      svg("path", { class: "lifeline", d: `M${centre(lane)},${top - 14}V${height}` })]),
    arrows, boxes.map(box)));
}

/** @param {Link} link */
function stepRow({ aggregate, event, step }) {
  if (event) return [time(event.time), aggregateLink(aggregate, Number(event.sequence)), event.command, event.type, inline(event.data)];
  return [time(step.time), aggregateLink(aggregate), step.command,
    [badge(TONES[step.state], outcomeOf(step)), step.reason !== step.rejection && h("div", { class: "reason" }, step.reason)], inline(step.body)];
}

/** @param {AggregatePage} page */
export function causesTab({ target, query, signal }) {
  const at = query.get("at");
  const chain = live(signal, async () => {
    /** @type {CloudEvent[]} */
    const [start] = await call(`${target}/events?order=desc&limit=1${at ? path`&from_sequence=${at}` : ""}`).catch((error) =>
      (error.problem?.code === "aggregate-not-found" ? [] : Promise.reject(error)));
    if (!start) return empty("This aggregate does not exist yet");
    const { links, transactions, isPartial, refusals } = await chainOf(start);
    const related = maySearch("*") && h("a", { href: href(["events", "past"], { correlation_id: start.correlationid }) }, "Search by its correlation id");
    return [
      card("Chain of causes", `${count(links.filter((link) => link.event).length, "event")} around event ${Number(start.sequence)}`, diagram(links, start),
        transactions.map((participants) => notice("info", "One transaction stored events of ", participants.map((name, index) => [index > 0 && ", ", aggregateLink(name)]), ".")),
        links.length === 1 && !isPartial && h("small", {}, "No related events were found."),
        refusals.map((step) => notice("warn", `${step.source} rejected the reply to ${step.command} as ${step.reply_rejection}.`)),
        isPartial && h("small", {}, "This is only part of the chain. The rest is too long to show, is unavailable, or is hidden from your roles.")),
      card("Steps", [related, rawButton("the steps", links.map((link) => link.event ?? link.step))],
        table(["Time", "Aggregate", "Command", "Outcome", "Data"], links.map(stepRow))),
    ];
  }, REFRESH_MS);
  PHONE.addEventListener("change", chain.refresh, { signal });
  return chain.element;
}
