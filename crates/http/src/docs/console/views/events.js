// A live tail of committed events, and the search of past ones.

import { go, href, remember } from "../app/router.js";
import { aggregateLink, may, maySearch, session } from "../app/session.js";
import { ApiError, call, path } from "../lib/api.js";
import { h, patch } from "../lib/dom.js";
import { count } from "../lib/format.js";
import { stringify } from "../lib/json.js";
import { rawButton } from "../lib/raw.js";
import { follow } from "../lib/stream.js";
import { inline, metadata, scalar } from "../lib/values.js";
import { badge, card, empty, failure, field, heading, select, table, tabs, time } from "../lib/widgets.js";
import { aggregateOf } from "../effects/chain.js";
import { searchCard } from "./search.js";

/** @import { AggregateType, CloudEvent, Page, Projections } from "../lib/types.js" */

const MAX_KEPT = 1000;
const MAX_SHOWN = 100;
const REDRAW_MS = 400;
const MAX_SHARDS_WITH_BACKLOG = 64;

/**
 * Where the live tail starts: shortly before each shard's end, so that even a quiet cluster shows recent events.
 * Returns "now" if those ends cannot be read, as without the `operate` permission, or if there are too many shards.
 */
async function recentPositions() {
  /** @type {Projections | null} */
  const status = may("operate") ? await call("/v1/projections").catch(() => null) : null;
  const shards = status?.projections[0]?.shards ?? [];
  if (!shards.length || shards.length > MAX_SHARDS_WITH_BACKLOG) return "now";
  return shards.map(({ shard, committed }) => `${shard}:${Math.max(0, committed - MAX_SHOWN)}`).join(",");
}

/** Drops the trailing "Z", so that times sort correctly as text even if their precision differs. @param {CloudEvent} event */
function sortKey(event) {
  return event.time.slice(0, -1);
}

/** @param {AggregateType[]} types */
function eventNames(types) {
  return [...new Set(types.flatMap(({ events }) => events.map(({ name }) => name)))].toSorted();
}

/** @param {CloudEvent[]} events */
function eventTable(events) {
  const related = (/** @type {CloudEvent} */ { correlationid: id }) => id && maySearch("*")
    && h("a", { href: href(["events", "past"], { correlation_id: id }), title: `Events with the correlation id ${id}` }, "Related");
  return h("div", { class: "tail" }, table(["Time", "Event", "Aggregate", "By", "Data", ""], events.map((event) => [
    time(event.time), h("strong", {}, event.type), aggregateLink(aggregateOf(event), Number(event.sequence)),
    [event.authid && scalar(event.authid), metadata(event)], inline(event.data),
    h("div", { class: "actions end" }, related(event), rawButton(event.id, event))])));
}

/** @param {Page} page */
function pastCard(page) {
  const types = session.types.filter(({ name }) => maySearch(name));
  /** @type {[string, string][]} */
  const all = maySearch("*") ? [["", "All types"]] : [];
  const typeChoice = select([...all, ...types.map(({ name }) => name)], page.query.get("aggregate_type"));
  const choices = (/** @type {string | null} */ chosen) =>
    select([["", "All events"], ...eventNames(types.filter(({ name }) => !typeChoice.value || name === typeChoice.value))], chosen);
  const eventChoice = choices(page.query.get("event_type"));
  typeChoice.addEventListener("change", () => eventChoice.replaceChildren(...choices(eventChoice.value).children));
  const correlation = h("input", { type: "search", value: page.query.get("correlation_id"), autocomplete: "off", spellcheck: "false" });
  return searchCard(page, {
    title: "Past events",
    route: "/v1/events/search",
    member: "events",
    filters: [["aggregate_type", "Aggregate type", typeChoice], ["event_type", "Event type", eventChoice], ["correlation_id", "Correlation id", correlation]],
    draw: eventTable,
  });
}

/** @param {Page} page */
function tailCard({ query, signal }) {
  const types = session.types.filter(({ name }) => may("events", name));
  const type = types.find(({ name }) => name === query.get("type"));
  const typeChoice = select([["", "All types"], ...types.map(({ name }) => name)], type?.name);
  const eventChoice = select([["", "All events"], ...eventNames(type ? [type] : types)], query.get("event"));
  const search = h("input", { type: "search", value: query.get("text"), placeholder: "Id, principal or data" });
  const [toggle, status, error, rows] = [h("button", {}, "Pause"), h("span", { class: "actions" }), h("div"), h("div")];

  const named = type?.name ?? (may("events", "*") ? "" : types.map(({ name }) => name).join(","));
  const filter = `${named && path`&aggregate_type=${named}`}${eventChoice.value && path`&event_type=${eventChoice.value}`}`;
  const position = { id: "" };
  /** Oldest first. @type {{key: string, event: CloudEvent}[]} */
  const kept = [];
  let after = "";
  let connection = new AbortController();
  let [received, isConnected, isDirty] = [0, false, false];

  const matches = (/** @type {CloudEvent} */ event) => {
    const text = search.value.trim().toLowerCase();
    return !text || `${event.id} ${event.type} ${event.authid ?? ""} ${stringify(event.data)}`.toLowerCase().includes(text);
  };
  const draw = () => {
    isDirty = false;
    const isPaused = connection.signal.aborted;
    const shown = kept.map(({ event }) => event).filter(matches).slice(-MAX_SHOWN).toReversed();
    patch(toggle, isPaused ? "Resume" : "Pause");
    patch(status, `${count(received, "event")} received`,
      isPaused ? badge("quiet", "paused") : badge(isConnected ? "good" : "warn", isConnected ? "live" : "not connected"));
    patch(rows, shown.length ? eventTable(shown) : empty("Waiting for events", "Matching events appear here as they are committed."));
  };
  // Pausing closes the stream, and resuming reopens it at the last position.
  const connect = async () => {
    connection = new AbortController();
    const { signal: connected } = connection;
    if (!after) after = await recentPositions();
    follow(path`/v1/events?after=${after}` + filter, {
      signal: connected,
      position,
      onMessage: (/** @type {CloudEvent} */ event) => {
        received += 1;
        isDirty = true;
        if (!matches(event)) return;
        // Insert by time, since shards deliver events independently.
        const key = sortKey(event);
        kept.splice(kept.findLastIndex((one) => one.key <= key) + 1, 0, { key, event });
        if (kept.length > MAX_KEPT) kept.shift();
      },
      onStatus: (cause) => {
        // After a restore, the node may refuse the positions just before the log's end. Start from "now" instead.
        if (cause instanceof ApiError && cause.status === 409 && after !== "now" && !received) {
          after = "now";
          position.id = "";
          connect();
          return;
        }
        isConnected = cause === null;
        patch(error, !isConnected && failure(cause));
        draw();
      },
    });
  };

  // Do not redraw while a row's link or button is in use: the rows would shift, and a click could open the wrong
  // aggregate.
  const isInUse = () => rows.querySelector("a:hover, a:focus, button:hover") !== null;
  const timer = setInterval(() => isDirty && !document.hidden && !isInUse() && draw(), REDRAW_MS);
  signal.addEventListener("abort", () => {
    clearInterval(timer);
    connection.abort();
  });
  toggle.addEventListener("click", () => {
    if (connection.signal.aborted) connect();
    else connection.abort();
    draw();
  });
  typeChoice.addEventListener("change", () => go(href(["events"], { type: typeChoice.value, text: search.value })));
  eventChoice.addEventListener("change", () => go(href(["events"], { type: typeChoice.value, event: eventChoice.value, text: search.value })));
  search.addEventListener("input", () => {
    remember({ text: search.value });
    draw();
  });
  connect();
  draw();
  return card("Live tail", status,
    h("div", { class: "toolbar" }, field("Aggregate type", typeChoice), field("Event type", eventChoice), field("Contains", search), toggle),
    error, rows);
}

/** @param {Page} page */
export function eventsView(page) {
  const isPast = page.path[0] === "past" && maySearch(null);
  return [
    heading("Events", "Committed events from the whole cluster."),
    maySearch(null) && tabs([["Live", href(["events"]), !isPast], ["Past", href(["events", "past"]), isPast]]),
    isPast ? pastCard(page) : tailCard(page),
  ];
}
