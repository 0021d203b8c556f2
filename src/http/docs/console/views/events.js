// A live tail of committed events.

import { go, href, remember } from "../app/router.js";
import { aggregateLink, may, session } from "../app/session.js";
import { path } from "../lib/api.js";
import { h, patch } from "../lib/dom.js";
import { count } from "../lib/format.js";
import { stringify } from "../lib/json.js";
import { follow } from "../lib/stream.js";
import { inline } from "../lib/values.js";
import { badge, card, empty, failure, field, heading, select, table, time } from "../lib/widgets.js";
import { aggregateOf } from "./causes.js";

/** @import { CloudEvent, Page } from "../lib/types.js" */

const MAX_KEPT = 1000;
const MAX_SHOWN = 100;
const REDRAW_MS = 400;

/** @param {Page} page */
export function eventsView({ query, signal }) {
  const types = session.types.filter(({ name }) => may("events", name));
  const type = types.find(({ name }) => name === query.get("type"));
  const eventNames = [...new Set((type ? [type] : types).flatMap(({ events }) => events.map(({ name }) => name)))].toSorted();
  const typeChoice = select([["", "All types"], ...types.map(({ name }) => name)], type?.name);
  const eventChoice = select([["", "All events"], ...eventNames], query.get("event"));
  const search = h("input", { type: "search", value: query.get("text"), placeholder: "Id, principal or data" });
  const [toggle, status, error, rows] = [h("button", {}, "Pause"), h("span", { class: "actions" }), h("div"), h("div")];

  const named = type?.name ?? (may("events", "*") ? "" : types.map(({ name }) => name).join(","));
  const target = `/v1/events?after=now${named && path`&aggregate_type=${named}`}${eventChoice.value && path`&event_type=${eventChoice.value}`}`;
  const position = { id: "" };
  /** Oldest first. @type {CloudEvent[]} */
  const kept = [];
  let connection = new AbortController();
  let [received, isConnected, isDirty] = [0, false, false];

  const matches = (/** @type {CloudEvent} */ event) => {
    const text = search.value.trim().toLowerCase();
    return !text || `${event.id} ${event.type} ${event.authid ?? ""} ${stringify(event.data)}`.toLowerCase().includes(text);
  };
  const draw = () => {
    isDirty = false;
    const isPaused = connection.signal.aborted;
    const shown = kept.filter(matches).slice(-MAX_SHOWN).toReversed();
    patch(toggle, isPaused ? "Resume" : "Pause");
    patch(status, `${count(received, "event")} received`,
      isPaused ? badge("quiet", "paused") : badge(isConnected ? "good" : "warn", isConnected ? "live" : "not connected"));
    patch(rows, shown.length
      ? table(["Time", "Event", "Aggregate", "By", "Data"], shown.map((event) => [
        time(event.time), h("strong", {}, event.type), aggregateLink(aggregateOf(event), Number(event.sequence)), event.authid, inline(event.data)]))
      : empty("Waiting for events", "Those that match appear here as they are committed."));
  };
  // A pause closes the stream, and resuming goes on from its position.
  const connect = () => {
    connection = new AbortController();
    follow(target, {
      signal: connection.signal,
      position,
      onMessage: (/** @type {CloudEvent} */ event) => {
        received += 1;
        isDirty = true;
        if (matches(event) && kept.push(event) > MAX_KEPT) kept.shift();
      },
      onStatus: (cause) => {
        isConnected = cause === null;
        patch(error, !isConnected && failure(cause));
        draw();
      },
    });
  };

  const timer = setInterval(() => isDirty && !document.hidden && draw(), REDRAW_MS);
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
  return [
    heading("Events", "What is committed anywhere in the cluster, as it happens."),
    card("Live tail", status,
      h("div", { class: "toolbar" }, field("Aggregate type", typeChoice), field("Event type", eventChoice), field("Contains", search), toggle),
      error, rows),
  ];
}
