// A live query together with the client's commands that its rows do not include. Both change in one snapshot, so an
// optimistic row is replaced by the real one without a gap.

import { parse } from "../json.js";
import type { LiveQuery, LiveSnapshot } from "../live/query.js";
import type { Pending } from "../pending.js";
import type { Positions } from "../session.js";
import { startTimer } from "../time.js";
import type { Transport } from "../transport.js";

/** Rows can arrive before the reply that tells whether they include a command. They wait this long for it. */
const MAX_HOLD_MS = 1000;

export interface Overlaid<R> {
  live: LiveSnapshot<R>;
  commands: readonly Pending[];
}

interface Base<R> {
  live: LiveSnapshot<R>;
  positions: Positions | undefined;
}

export class Overlay<R> {
  readonly #transport: Transport;
  readonly #query: LiveQuery<R>;
  readonly #isOptimistic: boolean;
  #base: Base<R>;
  #held: { base: Base<R>; awaited: Pending[]; stopTimer: () => void } | undefined;
  #snapshot: Overlaid<R>;

  constructor(transport: Transport, query: LiveQuery<R>, isOptimistic: boolean) {
    this.#transport = transport;
    this.#query = query;
    this.#isOptimistic = isOptimistic;
    this.#base = { live: query.getSnapshot(), positions: undefined };
    this.#snapshot = { live: this.#base.live, commands: [] };
  }

  readonly getSnapshot = (): Overlaid<R> => {
    // A hidden component has no subscription through which it would hear of another user.
    const live = this.#query.getSnapshot();
    if (!live.rows && this.#snapshot.live.rows) this.#snapshot = { live, commands: [] };
    return this.#snapshot;
  };

  /** For one subscriber at a time. */
  readonly subscribe = (listener: () => void): (() => void) => {
    const update = (): void => {
      this.#takeRows(update);
      const [{ live }, commands, last] = [this.#base, this.#commands(), this.#snapshot];
      const isSame = commands.length === last.commands.length && commands.every((it, index) => it === last.commands[index]);
      if (!isSame || live !== last.live) this.#snapshot = { live, commands: isSame ? last.commands : commands };
      listener();
    };
    if (this.#isOptimistic) this.#transport.pending.listeners.add(update);
    this.#base = { live: this.#query.getSnapshot(), positions: this.#query.positions };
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
    const base = { live: this.#query.getSnapshot(), positions: this.#query.positions };
    if (base.live.rows && this.#held?.awaited.some((pending) => this.#transport.pending.open.has(pending))) return;
    this.#release();
    const awaited = this.#open();
    const shown = this.#base.live.rows;
    if (awaited.length === 0 || !shown || !base.live.rows || base.live.rows === shown) {
      this.#base = base;
      return;
    }
    const stopTimer = startTimer(MAX_HOLD_MS, () => {
      this.#release();
      update();
    });
    this.#held = { base, awaited, stopTimer };
  }

  #release(): void {
    this.#held?.stopTimer();
    this.#base = this.#held?.base ?? this.#base;
    this.#held = undefined;
  }

  #commands(): Pending[] {
    const { pending, credentials } = this.#transport;
    return [...new Set([...this.#snapshot.commands, ...this.#open()])].filter(
      (it) => it.user === credentials.user && (it.position ? !this.#base.positions?.covers(it.position) : pending.open.has(it)),
    );
  }
}

/** The rows after the commands. A row that a command adds gives way to one with the same `key` that was there. */
export function applyCommands<R, C>(rows: R[], commands: readonly Pending[], apply: (rows: R[], command: C) => R[], key: keyof R): R[] {
  // A resend, or a second queue on the same store, lists a command twice.
  const distinct = new Map(commands.map(({ command }) => [`${command.type}/${command.id} ${command.key}`, command]));
  return [...distinct.values()].reduce((before, { type, id, command, body }) => {
    const after = apply([...before], { type, id, command, body: parse(body) } as C);
    if (!Array.isArray(after)) throw new TypeError(`optimistic must return the rows, also for the command ${command}`);
    const old = new Set(before);
    const taken = new Set(after.filter((row) => old.has(row)).map((row) => row[key]));
    return after.filter((row) => old.has(row) || row[key] === undefined || !taken.has(row[key]));
  }, rows);
}
