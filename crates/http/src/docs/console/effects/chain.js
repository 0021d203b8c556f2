// Finds the steps of a saga: its events, and the commands that stored no event.
//
// There is no index by correlation id. So this follows causation ids, reads the later events of each aggregate that it
// finds, and fetches the commands that those events sent. It finds a transaction's other events by searching nearby log
// positions for the same timestamp.

import { may, maySearch, typeNamed } from "../app/session.js";
import { call, path } from "../lib/api.js";

/** @import { CloudEvent, SagaStep } from "../lib/types.js" */
/**
 * @typedef {{id: string, aggregate: string, cause: string, time: string | null}
 *   & ({event: CloudEvent, step?: undefined} | {event?: undefined, step: SagaStep})} Link
 */

const MAX_READS = 30;
const MAX_SAGAS = 10;
const MAX_SEARCHES = 10;
const MAX_EVENTS = 100;

/** The event that caused `event`, or null if a client did. @param {CloudEvent} event */
export function causeOf({ causationid = "" }) {
  const [, type = "", id = "", sequence] = /^([^/ ]+)\/([^/ ]+)\/(\d+)$/.exec(causationid) ?? [];
  return typeNamed(type) ? { type, id, name: `${type}/${id}`, sequence: Number(sequence) } : null;
}

/** @param {CloudEvent} event */
export function aggregateOf(event) {
  return event.id.slice(0, event.id.lastIndexOf("/"));
}

/** Sorts by time, with each link after its cause. @param {Link[]} links */
function ordered(links) {
  const left = new Map(links.map((link) => [link.id, link]));
  /** @type {Link[]} */
  const placed = [];
  const place = (/** @type {Link | undefined} */ link) => {
    if (!link || !left.delete(link.id)) return;
    place(left.get(link.cause));
    placed.push(link);
  };
  const moment = (/** @type {Link} */ link) => (link.time ? Date.parse(link.time) : Number.MAX_VALUE);
  links.toSorted((a, b) => moment(a) - moment(b) || (a.event?.position ?? "").localeCompare(b.event?.position ?? "", "en", { numeric: true })).forEach(place);
  return placed;
}

class Chain {
  /** @type {Map<string, CloudEvent>} */
  events = new Map();
  /** @type {Map<string, SagaStep>} */
  steps = new Map();
  /** The ids of events that are still to be read. @type {Set<string>} */
  wanted = new Set();
  /** The event ids already requested. @type {Set<string>} */
  asked = new Set();
  /** The aggregates that stored events at each searched timestamp. @type {Map<string | null, string[]>} */
  participants = new Map();
  sagas = 0;
  isPartial = false;

  /** @param {CloudEvent} start */
  constructor(start) {
    this.correlation = start.correlationid;
    this.wanted.add(`${aggregateOf(start)}/${Number(start.sequence)}`);
  }

  async readEvents() {
    // The loop also visits the ids that it adds to `wanted`, because a Set's iterator sees later insertions.
    for (const eventId of this.wanted) {
      const [type = "", id = "", sequence] = eventId.split("/");
      if (this.events.has(eventId) || this.asked.has(eventId) || !typeNamed(type)) continue;
      if (!may("history", type, id) || this.asked.size >= MAX_READS || this.events.size >= MAX_EVENTS) {
        this.isPartial = true;
        continue;
      }
      this.asked.add(eventId);
      /** @type {CloudEvent[]} */
      const events = await call(path`/v1/aggregates/${type}/${id}/events?from_sequence=${sequence}&limit=${MAX_EVENTS}`).catch((error) =>
        // The causation id may be a client's idempotency key that only resembles an event id.
        (error.status === 404 || error.status === 400 ? [] : Promise.reject(error)));
      this.isPartial ||= events.length >= MAX_EVENTS && events.at(-1)?.correlationid === this.correlation;
      for (const event of events.filter((one) => one.correlationid === this.correlation)) {
        this.events.set(event.id, event);
        if (causeOf(event)) this.wanted.add(event.causationid ?? "");
      }
    }
  }

  /** Adds the events that were stored in the same transaction as a known event, and returns the links for them. */
  async readTransactions() {
    const known = new Map(this.events);
    // Events do not record whether they belong to a transaction, so search for other events with the same timestamp.
    // Skip the search if a saga step shows that the event came from an ordinary command.
    const ofCommands = [...this.steps.values()].flatMap((step) => [replyOf(step), isTransaction(step) ? "" : eventOf(step)]);
    const skipped = new Set(ofCommands.map((id) => known.get(id)?.time));
    for (const event of known.values()) {
      if (skipped.has(event.time) || this.participants.has(event.time)) continue;
      if (this.participants.size >= MAX_SEARCHES) this.isPartial = true;
      else await this.readTransaction(event);
    }
    return this.links().filter((link) => link.event && !known.has(link.id));
  }

  /** @param {CloudEvent} event */
  async readTransaction({ id, position, time }) {
    const until = new Date(Date.parse(time) + 1).toISOString();
    const query = path`shards=${position.split(":")[0]}&near=${position}&correlation_id=${this.correlation}&since=${time}&until=${until}&limit=${MAX_EVENTS}`;
    /** @type {{events: CloudEvent[], next_cursor: string | null} | null} */
    const found = maySearch("*") ? await call(`/v1/events/search?${query}`).catch(() => null) : null;
    this.isPartial ||= found ? found.next_cursor !== null : id.includes("!");
    const together = found?.events.filter((event) => event.time === time).toReversed() ?? [];
    for (const event of together) this.events.set(event.id, event);
    this.participants.set(time, [...new Set(together.map(aggregateOf))]);
  }

  /**
   * Fetches the saga steps for the events in `links`. One response lists all direct and indirect steps of an event,
   * except fired timers, so the events that those steps stored need no request of their own.
   * @param {Link[]} links
   */
  async readSteps(links) {
    const covered = new Set();
    for (const { id, aggregate, event } of links) {
      if (!event || covered.has(id)) continue;
      const [type, name] = aggregate.split("/");
      /** @type {{steps: SagaStep[], complete: boolean} | null} */
      const saga = ++this.sagas > MAX_SAGAS ? null : await call(path`/v1/aggregates/${type}/${name}/saga?from_sequence=${Number(event.sequence)}`).catch(() => null);
      this.isPartial ||= !saga?.complete;
      for (const step of saga?.steps ?? []) {
        this.steps.set(step.id, step);
        for (const stored of [eventOf(step), replyOf(step)].filter(Boolean)) {
          covered.add(stored);
          this.wanted.add(stored);
        }
      }
    }
  }

  links() {
    const silent = [...this.steps.values()].filter((step) => !this.events.has(eventOf(step)));
    const replies = new Map(silent.map((step) => [replyOf(step), step.id]));
    return ordered([
      ...[...this.events.values()].map((event) =>
        ({ id: event.id, aggregate: aggregateOf(event), cause: replies.get(event.id) ?? event.causationid ?? "", time: event.time, event })),
      ...silent.map((step) => ({ id: step.id, aggregate: step.target, cause: `${step.source}/${step.sequence_number}`, time: step.time, step })),
    ]);
  }
}

/** @param {SagaStep} step */
function isTransaction(step) {
  return step.command.startsWith("transaction:");
}

/** The id of the event that a step stored, or "". @param {SagaStep} step */
function eventOf(step) {
  return step.target_sequence_number ? `${step.target}/${step.target_sequence_number}` : "";
}

/** The id of the event that the reply to a step stored in the step's sender, or "". @param {SagaStep} step */
function replyOf(step) {
  return step.reply_sequence_number ? `${step.source}/${step.reply_sequence_number}` : "";
}

/** @param {CloudEvent} start */
export async function chainOf(start) {
  const chain = new Chain(start);
  await chain.readEvents();
  for (let links = chain.links(); links.length > 0; links = await chain.readTransactions()) {
    await chain.readSteps(links);
    await chain.readEvents();
  }
  const steps = [...chain.steps.values()];
  // A transaction's events are found only if the user may search, and one of the events is already known.
  const mayLackEvents = steps.some((step) => isTransaction(step) && step.state === "done" && !chain.participants.get(step.time)?.length);
  const transactions = [...chain.participants.values()].filter((names) => names.length > 1);
  const refusals = steps.filter((step) => step.reply_rejection);
  return { links: chain.links(), transactions, isPartial: chain.isPartial || mayLackEvents, refusals };
}
