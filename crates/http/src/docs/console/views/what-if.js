// Replays an aggregate with events that did not happen, and shows both outcomes. Nothing is stored.

import { remember } from "../app/router.js";
import { session } from "../app/session.js";
import { ApiError, call, post } from "../lib/api.js";
import { h, patch, replace } from "../lib/dom.js";
import { schemaFields } from "../lib/form.js";
import { pair, parse, stringify } from "../lib/json.js";
import { coalesce, live } from "../lib/live.js";
import { delta, inline, scalar } from "../lib/values.js";
import { card, empty, failure, field, form, select, table, time } from "../lib/widgets.js";
import { lastSequence } from "./timeline.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { CloudEvent, Json } from "../lib/types.js" */
/** @import { AggregatePage } from "./aggregate.js" */
/** @typedef {{after_sequence: number, type: string, data: Json}} Insertion */

const CONTEXT_EVENTS = 7;

/** Parses the URL's `insert` parameter. @param {string | null} text @returns {Insertion[]} */
function insertions(text) {
  try {
    const list = parse(text ?? "[]");
    return Array.isArray(list) ? /** @type {Insertion[]} */ (list).filter((one) => typeof one?.type === "string") : [];
  } catch {
    return [];
  }
}

/** @param {{actual: Json, hypothetical: Json}} outcomes */
function comparison({ actual, hypothetical }) {
  const pairs = pair(actual, hypothetical);
  return [
    table(["Field", "Actual", "Hypothetical", "Change"], pairs.map((one) => [
      h("span", { class: "quiet" }, one.path), scalar(one.before, one.path),
      h(one.differs ? "mark" : "span", {}, scalar(one.after, one.path)), delta(one)])),
    h("small", {}, pairs.some((one) => one.differs) ? "Nothing was stored. To act on this, send a correcting command." : "The outcome is the same."),
  ];
}

/** Asks the node, and returns a function that draws its answer or refusal. @param {string} target @param {Insertion[]} inserted @returns {Promise<() => Child>} */
async function replay(target, inserted) {
  if (!inserted.length) return () => empty("Nothing inserted yet", "Insert an event into the past to see what the state would be today.");
  try {
    /** @type {{actual: Json, hypothetical: Json}} */
    const outcomes = await post(`${target}/what-if`, { insert: inserted });
    return () => comparison(outcomes);
  } catch (cause) {
    if (!(cause instanceof ApiError) || cause.status === 0 || cause.problem.retryable) throw cause;
    return () => failure(cause);
  }
}

/** The events around the place of insertion, oldest first. @param {CloudEvent[]} events @param {number} chosen @param {(sequence: number) => void} choose */
function recorded(events, chosen, choose) {
  return h("ol", { class: "timeline" }, events.map((event) => {
    const sequence = Number(event.sequence);
    const marker = h("button", { class: "marker", "aria-label": `Insert after event ${sequence}`, "aria-pressed": String(sequence === chosen) }, sequence);
    marker.onclick = () => choose(sequence);
    return h("li", { class: sequence === chosen && "chosen" }, marker,
      h("div", {}, h("div", { class: "actions" }, h("strong", {}, event.type), h("small", {}, time(event.occurredat ?? event.time)), inline(event.data))));
  }));
}

/** @param {AggregatePage} page */
export function whatIfTab(page) {
  const { type, target, query, signal } = page;
  const inserted = insertions(query.get("insert"));
  const [list, data, error] = [h("ul", { class: "plain" }), h("div"), h("div")];

  const compare = () => {
    remember({ insert: inserted.length ? stringify(inserted) : null });
    replace(list, inserted.map((one, index) => {
      const remove = h("button", {}, "Remove");
      remove.onclick = () => {
        inserted.splice(index, 1);
        compare();
      };
      return h("li", { class: "insertion" }, h("div", {}, h("strong", {}, one.type), ` after event ${one.after_sequence}`, inline(one.data)), remove);
    }));
    outcome.refresh();
  };

  // Default to the second event type, since the first usually creates the aggregate.
  const kind = select(type.events.map(({ name }) => name), inserted.at(-1)?.type ?? type.events[1]?.name);
  const after = h("input", { type: "number", min: 0, value: inserted.at(-1)?.after_sequence ?? 1, required: true });
  const [neighbour, history] = [h("small"), h("div")];
  const showNeighbour = coalesce(async () => {
    const sequence = after.validity.valid ? after.valueAsNumber : -1;
    const from = Math.max(1, sequence - Math.floor(CONTEXT_EVENTS / 2));
    /** @type {CloudEvent[]} */
    const events = await call(`${target}/events?from_sequence=${from}&limit=${CONTEXT_EVENTS}`).catch(() => []);
    const event = events.find((one) => Number(one.sequence) === sequence);
    replace(neighbour, sequence === 0 ? "Before all events." : event ? `Event ${sequence} is ${event.type}.` : "There is no such event.");
    patch(history, events.length > 0 && card("Recorded events", "choose the event after which to insert", recorded(events, sequence, (chosen) => {
      after.valueAsNumber = chosen;
      showNeighbour();
    })));
  });
  let inputs = schemaFields({});
  const showFields = () => {
    inputs = schemaFields(type.events.find(({ name }) => name === kind.value)?.schema ?? {});
    replace(data, inputs.element);
  };
  const button = h("button", { class: "primary" }, "Insert and compare");
  button.addEventListener("click", (event) => event.detail > 1 && event.preventDefault());
  const insert = () => {
    try {
      inserted.push({ after_sequence: after.valueAsNumber, type: kind.value, data: inputs.read() });
      replace(error);
      compare();
    } catch (cause) {
      replace(error, failure(cause));
    }
  };
  kind.addEventListener("change", showFields);
  after.addEventListener("input", showNeighbour);

  /** The last answer, and what it depends on. A replay is expensive, so it is repeated only when that changes. */
  let answer = { basis: "", draw: () => /** @type {Child} */ (null) };
  const outcome = live(signal, async () => {
    const last = await lastSequence(page).catch((cause) => {
      replace(history);
      answer.basis = "";
      throw cause;
    });
    const basis = stringify([last, session.revision, inserted]);
    if (basis !== answer.basis) {
      showNeighbour();
      answer = { basis, draw: await replay(target, inserted) };
    }
    return answer.draw();
  });
  showFields();
  compare();
  const place = field("After event", after);
  place.append(neighbour);
  return h("div", { class: "columns reversed" },
    card("Insert an event", null, form("stack", insert, field("Event", kind), place, data, h("div", {}, button), error)),
    h("div", { class: "stack" }, card("Outcomes", null, list, outcome.element), history));
}
