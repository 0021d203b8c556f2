// Combines a live query with the client's commands that its rows do not include yet. Both are updated in one snapshot,
// so the real row replaces an optimistic one without a gap.
//
// Rows that arrive while a command is in flight may or may not include it, so they are held back until the command's
// reply arrives. If there are no earlier rows to show, the new rows are shown without applying the command.

import { PhalanxError } from "../errors.js";
import { parse } from "../json.js";
import { arrivals, deniesAccess } from "../live/entry.js";
import type { LiveQuery, LiveSnapshot } from "../live/query.js";
import { aggregateOf } from "../order.js";
import type { Pending } from "../pending.js";
import type { Positions } from "../session.js";
import { startTimer } from "../time.js";
import type { Transport } from "../transport.js";

/**
 * How long new rows may wait for a pending command's reply before the status becomes `reconnecting`. The wait is also
 * long enough for this tab to learn which commands other tabs have sent.
 */
const QUIET_HOLD_MS = 1000;

export interface Overlaid<R> {
  live: LiveSnapshot<R>;
  commands: readonly Pending[];
}

interface Base<R> {
  live: LiveSnapshot<R>;
  positions: Positions | undefined;
  furthest?: Positions | undefined;
}

/** Whether the result may include the command in some of its linked views, but not in all. */
function straddles({ positions, furthest }: Base<unknown>, { position }: Pending): boolean {
  return Boolean(position && furthest?.covers(position) && !positions?.covers(position));
}

export class Overlay<R> {
  /** Whether the query has ever failed with 401 or 403. */
  wasDenied = false;
  readonly #createdAt = Date.now();
  readonly #transport: Transport;
  readonly #query: LiveQuery<R>;
  readonly #isOptimistic: boolean;
  #base: Base<R>;
  #held: { base: Base<R>; awaited: Pending[]; stopTimer: () => void } | undefined;
  /** The commands whose changes may still be missing from the rows in `#base`. */
  #uncovered: Pending[] = [];
  #snapshot: Overlaid<R>;

  constructor(transport: Transport, query: LiveQuery<R>, isOptimistic: boolean) {
    this.#transport = transport;
    this.#query = query;
    this.#isOptimistic = isOptimistic;
    this.#base = { live: query.getSnapshot(), positions: undefined };
    this.#snapshot = { live: this.#base.live, commands: [] };
  }

  readonly getSnapshot = (): Overlaid<R> => {
    // Drop the cached rows if the query no longer has any. A hidden component is unsubscribed, so it would otherwise
    // keep the previous user's rows after the user changes.
    const live = this.#query.getSnapshot();
    if (!live.rows && this.#snapshot.live.rows) this.#snapshot = { live, commands: [] };
    return this.#snapshot;
  };

  /** Calls `listener` after each update, until the returned function is called. Supports one subscriber at a time. */
  readonly subscribe = (listener: () => void): (() => void) => {
    const update = (): void => {
      this.#takeRows(update);
      this.#uncovered = this.#commands();
      const [{ live }, commands, last] = [this.#base, this.#applicable(this.#uncovered), this.#snapshot];
      this.wasDenied ||= deniesAccess(live.error);
      const isSame = commands.length === last.commands.length && commands.every((it, index) => it === last.commands[index]);
      if (!isSame || live !== last.live) this.#snapshot = { live, commands: isSame ? last.commands : commands };
      listener();
    };
    if (this.#isOptimistic) this.#transport.pending.listeners.add(update);
    this.#base = { live: this.#query.getSnapshot(), positions: this.#query.positions, furthest: this.#query.furthest };
    const stop = this.#query.observe(update);
    update();
    return () => {
      stop();
      this.#transport.pending.listeners.delete(update);
      this.#release();
    };
  };

  #open(): Pending[] {
    const { pending, credentials } = this.#transport;
    return this.#isOptimistic ? [...pending.open].filter(({ user }) => user === credentials.user) : [];
  }

  #takeRows(update: () => void): void {
    const base = { live: this.#query.getSnapshot(), positions: this.#query.positions, furthest: this.#query.furthest };
    if (base.live.rows && this.#held?.awaited.some((pending) => this.#transport.pending.open.has(pending))) {
      if (base.live.status !== "live") this.#showStatus(base.live.status, base.live.error);
      return;
    }
    this.#release();
    const shown = this.#base.live.rows;
    const awaited = shown ? this.#applicable(this.#open()) : this.#open().filter((it) => this.#mayInclude(base, it));
    if (awaited.length === 0 || !base.live.rows || base.live.rows === shown) {
      this.#adopt(base);
      return;
    }
    const stopTimer = startTimer(QUIET_HOLD_MS, () => {
      held.awaited = shown ? awaited.filter((it) => this.#mayInclude(base, it)) : [];
      this.#showStatus("reconnecting", new PhalanxError("timeout", "waiting for the reply to a pending command before showing newer rows", { retryable: true }));
      update();
    });
    const held = { base, awaited, stopTimer };
    this.#held = held;
  }

  /** Shows a new result. Keeps the old rows if a command is visible in some of the linked views but not yet in all. */
  #adopt(base: Base<R>): void {
    const { rows } = this.#base.live;
    const isPartial = rows && base.live.rows && this.#uncovered.some((it) => straddles(base, it));
    this.#base = isPartial ? { ...this.#base, live: { ...base.live, rows } } : base;
  }

  #showStatus(status: LiveSnapshot<R>["status"], error: unknown): void {
    const { live } = this.#base;
    if (status !== live.status || error !== live.error) this.#base = { ...this.#base, live: { ...live, status, error } };
  }

  #mayInclude({ live: { rows } }: Base<R>, { position, sentAt = Infinity }: Pending): boolean {
    return !position && sentAt < ((rows && arrivals.get(rows)) ?? this.#createdAt);
  }

  /** Filters out the commands that the rows may already include, along with all later commands to the same aggregates. */
  #applicable(commands: Pending[]): Pending[] {
    const unclear = new Set<string>();
    return commands.filter((it) => {
      if (this.#mayInclude(this.#base, it) || straddles(this.#base, it)) unclear.add(aggregateOf(it.command));
      return !unclear.has(aggregateOf(it.command));
    });
  }

  #release(): void {
    this.#held?.stopTimer();
    if (this.#held) this.#adopt(this.#held.base);
    this.#held = undefined;
  }

  #commands(): Pending[] {
    const { pending, credentials } = this.#transport;
    return [...new Set([...this.#uncovered, ...this.#open()])].filter(
      (it) => it.user === credentials.user && (it.position ? !this.#base.positions?.covers(it.position) : pending.open.has(it)),
    );
  }
}

/** Applies the commands to the rows. An added row is dropped if its `key` already exists. */
export function applyCommands<R, C>(rows: R[], commands: readonly Pending[], apply: (rows: R[], command: C) => R[], key: keyof R): R[] {
  // Deduplicate: a command is listed twice if it was resent, or if two queues share its store.
  const distinct = new Map(commands.map(({ command }) => [`${command.type}/${command.id} ${command.key}`, command]));
  return [...distinct.values()].reduce((before, { type, id, command, body }) => {
    const after = apply([...before], { type, id, command, body: parse(body) } as C);
    if (!Array.isArray(after)) throw new TypeError(`the optimistic function must return the rows, but did not for the command ${command}`);
    const old = new Set(before);
    const taken = new Set(after.filter((row) => old.has(row)).map((row) => row[key]));
    return after.filter((row) => old.has(row) || row[key] === undefined || !taken.has(row[key]));
  }, rows);
}
