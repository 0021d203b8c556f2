// An aggregate's events with what each changed, and a slider that shows the state at any of them.

import { href, remember } from "../app/router.js";
import { aggregateLink, may, session } from "../app/session.js";
import { ApiError, call, isErased } from "../lib/api.js";
import { h, patch } from "../lib/dom.js";
import { stringify } from "../lib/json.js";
import { live } from "../lib/live.js";
import { rawButton } from "../lib/raw.js";
import { difference, fields, inline, metadata } from "../lib/values.js";
import { card, empty, failure, time } from "../lib/widgets.js";
import { causeOf } from "../effects/chain.js";

/** @import { CloudEvent, Json } from "../lib/types.js" */
/** @import { AggregatePage } from "./aggregate.js" */

const PAGE_SIZE = 20;
const MAX_CACHED_STATES = 500;

/** The last sequence number; 0 if the aggregate does not exist. @param {AggregatePage} page */
export async function lastSequence({ target }) {
  try {
    /** @type {CloudEvent[]} */
    const [newest] = await call(`${target}/events?order=desc&limit=1`);
    return Number(newest?.sequence ?? 0);
  } catch (error) {
    if (error instanceof ApiError && error.problem.code === "aggregate-not-found") return 0;
    throw error;
  }
}

/** Past states by sequence number. Only other code changes them, so each is read once. */
class States {
  /** @type {Map<number, Json>} */
  known = new Map();
  /** Why the last read failed. @type {unknown} */
  error = null;

  /** @param {string} target */
  constructor(target) {
    this.target = target;
  }

  /** Reads the states before and after an event, unless they are known. @param {number} sequence */
  async read(sequence) {
    const from = Math.max(1, sequence - 1);
    if (this.known.has(from) && this.known.has(sequence)) return;
    if (this.known.size > MAX_CACHED_STATES) this.known.clear();
    try {
      /** @type {{from: {state: Json}, to: {state: Json}}} */
      const both = await call(`${this.target}/diff?from=${from}&to=${sequence}`);
      // States of two versions of the code would show changes that never happened.
      const isOtherCode = (/** @type {number} */ at, /** @type {Json} */ state) => this.known.has(at) && stringify(this.known.get(at)) !== stringify(state);
      if (isOtherCode(from, both.from.state) || isOtherCode(sequence, both.to.state)) this.known.clear();
      this.known.set(from, both.from.state).set(sequence, both.to.state);
    } catch (error) {
      // Record the error instead of throwing it, so that the events are shown even if their states cannot be computed.
      this.error = error;
    }
  }
}

/** @param {AggregatePage} page @param {CloudEvent} event @param {States} states @param {boolean} isChosen @param {(at: number) => void} choose */
function entry({ type, id }, event, states, isChosen, choose) {
  const sequence = Number(event.sequence);
  const [before, after] = [states.known.get(sequence - 1), states.known.get(sequence)];
  const marker = h("button", { class: "marker", "aria-label": `Show the state after event ${sequence}`, "aria-pressed": String(isChosen) }, sequence);
  marker.onclick = () => choose(sequence);
  const cause = causeOf(event);
  return h("li", { class: isChosen && "chosen" }, marker, h("div", {},
    h("div", { class: "actions" }, h("strong", {}, event.type), h("small", {}, time(event.time),
      event.command && ` · ${event.command}`, event.authid && [" by ", h("span", { class: "text" }, event.authid)],
      event.moduleversion && ` · version ${event.moduleversion}`,
      event.occurredat && [" · occurred ", time(event.occurredat)],
      cause && [" · caused by ", aggregateLink(cause.name, cause.sequence), " · ",
        h("a", { href: href(["aggregates", type.name, id, "causes"], { at: sequence }) }, "chain")]),
      rawButton(`event ${sequence}`, event)),
    metadata(event),
    inline(event.data),
    after !== undefined && (before !== undefined || sequence === 1) && difference(before, after)));
}

/** @param {AggregatePage} page */
export function timelineTab(page) {
  const { type, id, target, query, signal } = page;
  const states = new States(target);
  /** The sequence number of the selected event; 0 means always the newest one. */
  let chosen = Math.max(0, Math.trunc(Number(query.get("at"))) || 0);
  let last = 0;
  /** The highest sequence number on the displayed page of events. */
  let top = 0;
  /** @type {CloudEvent[]} */
  let events = [];
  let lastRead = 0;
  let { revision } = session;

  const slider = h("input", { type: "range", min: 1, "aria-label": "Sequence number" });
  const [caption, state] = [h("span", { class: "actions" }), h("div")];
  const panel = card("State", caption, slider, state);
  panel.classList.add("sticky");
  panel.hidden = true;

  const forget = () => {
    states.known.clear();
    [events, top, revision] = [[], 0, session.revision];
  };
  const timeline = live(signal, () => draw().catch((error) => {
    // A node that did not answer may return with other code.
    forget();
    if (isErased(error)) {
      patch(state);
      patch(caption);
      panel.hidden = true;
    }
    throw error;
  }));

  async function draw() {
    if (revision !== session.revision) forget();
    if (!last || Date.now() - lastRead > 1000) {
      last = await lastSequence(page);
      lastRead = Date.now();
    }
    if (!last) {
      const send = may("command", type.name, id, null) && h("a", { href: href(["aggregates", type.name, id, "commands"]) }, "Send its first command");
      return empty("This aggregate does not exist yet", send);
    }
    const at = Math.min(chosen || last, last);
    // Load another page of events only if the selected event is not on the current one.
    if (at > top || at <= top - PAGE_SIZE) {
      const end = last - Math.floor((last - at) / PAGE_SIZE) * PAGE_SIZE;
      events = await call(`${target}/events?order=desc&from_sequence=${end}&limit=${PAGE_SIZE}`);
      top = end;
    }
    states.error = null;
    await states.read(at);
    showState(at);
    for (const { sequence } of events.toReversed()) {
      const isSuperseded = signal.aborted || at !== Math.min(chosen || last, last);
      if (!states.error && !isSuperseded && (top - Number(sequence)) % 2 === 0) await states.read(Number(sequence));
    }
    const oldest = Number(events.at(-1)?.sequence ?? 1);
    if (oldest > 1 && !states.error) await states.read(oldest);
    return [
      h("ol", { class: "timeline" }, events.map((event) => entry(page, event, states, Number(event.sequence) === at, choose))),
      h("div", { class: "pager" }, top < last && step("Newer", top + 1), top > PAGE_SIZE && step("Older", top - PAGE_SIZE)),
    ];
  }

  /** @param {number} at */
  function showState(at) {
    const after = states.known.get(at);
    panel.hidden = false;
    slider.max = String(last);
    slider.value = String(chosen || last);
    patch(caption, at === last ? `now, after event ${at}` : `after event ${at} of ${last}`, after !== undefined && rawButton("the state", after));
    patch(state, after === undefined ? failure(states.error) : fields(after, states.known.get(at - 1)));
  }

  /** @param {number} at */
  function choose(at) {
    chosen = at >= last ? 0 : at;
    timeline.refresh();
    // Debounced: browsers limit how often the URL may change.
    setTimeout(() => signal.aborted || (chosen || last) !== at || remember({ at: chosen || null }), 150);
  }

  /** @param {string} label @param {number} at */
  function step(label, at) {
    const button = h("button", {}, label);
    button.onclick = () => choose(at);
    return button;
  }

  slider.addEventListener("input", () => choose(Number(slider.value)));
  return h("div", { class: "columns" }, card("Events", "newest first", timeline.element), panel);
}
