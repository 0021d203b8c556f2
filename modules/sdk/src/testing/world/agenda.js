// The clock of a test `World`, with its pending effects and timers.
//
// Effects are delivered in the order in which they were produced. A real cluster may also use other orders.

import { Buffer } from "node:buffer";

import { ContractError } from "../../../runtime/json.js";
import { nextTime } from "../cron.js";

/** @typedef {import("./journal.js").Target} Target */
/**
 * The circumstances in which a command runs. `depth` is the length of the chain of effects that led to it. If a timer
 * sent the command, `due` is the time at which that timer was due. If any effect sent it, `source` is its aggregate.
 * @typedef {{now: number, principal: string | null, occurredAt: number | null, metadata?: Metadata, source?: Target, depth: number, due?: number}} Cause
 */
/** @typedef {{source: Target, action: Record<string, any>, principal: string | null, metadata?: Metadata, depth: number, due?: number}} Pending */
/** @typedef {import("../../../runtime/metadata.js").Metadata} Metadata */

/** The default of `effects.max_depth`. */
const MAX_DEPTH = 100;
/** Limits the queued effects, because a loop that fans out would exhaust memory long before reaching `MAX_DEPTH`. */
const MAX_QUEUED = 10_000;
const MAX_TIMER_NAME_BYTES = 200;

/**
 * @param {Pending} a
 * @param {Pending} b
 */
function isSameSchedule(a, b) {
  const isSameSource = a.source.type === b.source.type && a.source.id === b.source.id;
  return isSameSource && ["name", "cron", "zone"].every((key) => a.action.timer?.[key] === b.action.timer?.[key]);
}

export class Agenda {
  now = 0;
  /** @type {Pending[]} */
  #queue = [];
  /**
   * Sorted by due time, then insertion order. The `eraseAt` timer has no name.
   * @type {(Pending & {due: number})[]}
   */
  #timers = [];

  /**
   * @param {Target} target
   * @param {import("../effects.js").Effects} effects
   * @param {Cause} cause
   */
  add({ type, id }, effects, cause) {
    for (const { action } of effects) {
      const pending = { source: { type, id }, action, principal: cause.principal, metadata: cause.metadata, depth: cause.depth + 1 };
      const timer = action.timer ?? action.cancel ?? action.eraseAt;
      if (!timer) {
        this.#queue.push(pending);
        continue;
      }
      if (timer.name === "" || Buffer.byteLength(timer.name ?? "") > MAX_TIMER_NAME_BYTES) {
        throw new ContractError(`an effect is invalid: the name of a timer must have 1 to ${MAX_TIMER_NAME_BYTES} bytes`);
      }
      const continued = timer.cron && this.#timers.find((it) => isSameSchedule(it, pending));
      if (continued) {
        Object.assign(continued, { action, principal: cause.principal, metadata: cause.metadata });
        continue;
      }
      this.cancelTimers(pending.source, (name) => name === timer.name);
      const due = timer.cron ? nextTime(timer.cron, timer.zone, this.now) : timer.at;
      if (typeof due !== "number") continue;
      // Reset the loop-detection depth if the timer is due in the future, or is catching up after an outage.
      const startsChain = due > this.now || ((cause.due ?? due) < due && due < this.now);
      this.#setTimer({ ...pending, due, ...(startsChain && { depth: 1 }) });
    }
  }

  /**
   * @param {Target} target
   * @param {(name: string | undefined) => boolean} matches
   */
  cancelTimers({ type, id }, matches = () => true) {
    this.#timers = this.#timers.filter(({ source, action }) => !(source.type === type && source.id === id && matches(action.timer?.name)));
  }

  /**
   * Yields everything due by `end`, including effects added meanwhile. The clock advances with the timers.
   * @param {number} end
   * @returns {Generator<Pending>}
   */
  *until(end) {
    for (let next; (next = this.#queue.shift() ?? this.#fire(end)); ) {
      if (next.depth > MAX_DEPTH || this.#queue.length > MAX_QUEUED) {
        const place = `an effect of ${next.source.type}/${next.source.id} is step ${next.depth} of a chain`;
        throw new ContractError(`the effects keep triggering each other, which looks like a loop: ${place}, and ${this.#queue.length} more are waiting`);
      }
      yield next;
    }
    this.now = end;
  }

  /** @param {number} end */
  #fire(end) {
    const [first] = this.#timers;
    if (!first || first.due > end) return undefined;
    this.#timers.shift();
    this.now = Math.max(this.now, first.due);
    const { cron, zone } = first.action.timer ?? {};
    // Reschedule first, so that the command can cancel or replace the timer.
    if (cron) this.#setTimer({ ...first, due: nextTime(cron, zone, this.now) });
    return first;
  }

  /** @param {Pending & {due: number}} timer */
  #setTimer(timer) {
    this.#timers.splice(this.#timers.findLastIndex(({ due }) => due <= timer.due) + 1, 0, timer);
  }
}
