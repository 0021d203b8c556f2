// Orders a client's writes to each aggregate. A write waits only for earlier ones, so there is no deadlock.

import { PhalanxError } from "./errors.js";

const MAX_IN_DOUBT = 1000;

export interface Address {
  type: string;
  id: string;
}

export interface Turn {
  /**
   * Resolves once the earlier writes have finished. Resolves to an error if this write must not be sent. Undefined if
   * there is nothing to wait for.
   */
  ready: Promise<PhalanxError | undefined> | undefined;
  end(): void;
}

/**
 * Waits until an offline queue has sent the commands that it now holds for these aggregates. Throws if the queue cannot
 * send them.
 */
export type Backlog = (aggregates: string[], signal: AbortSignal) => Promise<void>;

interface Tail {
  /** Resolves when all ordered calls so far have ended. */
  ended: Promise<unknown>;
  series: string | undefined;
  refuse(reason: PhalanxError): void;
}

export function aggregateOf({ type, id }: Address): string {
  return `${type}/${id}`;
}

export class Order {
  /** Each open offline queue registers a function here, so that ordered writes can wait for its commands. */
  readonly backlogs = new Set<Backlog>();
  readonly #tails = new Map<string, Tail>();
  #inDoubt: { name: string; key: string }[] = [];

  /**
   * Enqueues a call for all these aggregates atomically. If the previous call is in the same `series` and is still
   * waiting, this call supersedes it.
   */
  turn(aggregates: readonly Address[], series?: string): Turn {
    const names = aggregates.map(aggregateOf);
    const earlier = names.flatMap((name) => this.#tails.get(name) ?? []);
    if (series && earlier[0]?.series === series) earlier[0].refuse(new PhalanxError("superseded", "the command was superseded by a later one"));

    const ending = new AbortController();
    const calls = earlier.map(({ ended }) => ended);
    const queued = names.length > 0 ? Array.from(this.backlogs, (backlog) => backlog(names, ending.signal)) : [];
    // `ended` also waits for the earlier calls. Otherwise, cancelling this call would let the next one overtake them.
    const ended: Promise<void> = Promise.all([...calls, new Promise((resolve) => ending.signal.addEventListener("abort", resolve))]).then(() => {
      for (const name of names) if (this.#tails.get(name)?.ended === ended) this.#tails.delete(name);
    });
    const ready = new Promise<PhalanxError | undefined>((resolve) => {
      for (const name of names) this.#tails.set(name, { ended, series, refuse: resolve });
      Promise.all([...calls, ...queued]).then(() => resolve(undefined), resolve);
    });
    return { ready: calls.length + queued.length > 0 ? ready : undefined, end: () => ending.abort() };
  }

  /**
   * Called when a command enters the offline queue. Returns a promise that resolves when the aggregate's earlier calls
   * have ended. The command may depend on those calls, so this also prevents them from being superseded.
   */
  follow(aggregate: Address): Promise<unknown> | undefined {
    const tail = this.#tails.get(aggregateOf(aggregate));
    if (tail) tail.series = undefined;
    return tail?.ended;
  }

  doubt(aggregates: readonly Address[], key: string): void {
    this.#inDoubt = [...this.#inDoubt, ...aggregates.map((it) => ({ name: aggregateOf(it), key }))].slice(-MAX_IN_DOUBT);
  }

  /** Marks this key as accepted. Returns the keys of other writes to these aggregates whose outcome is still unknown. */
  accept(aggregates: readonly Address[], key: string): { inDoubt?: string[] } {
    const names = new Set(aggregates.map(aggregateOf));
    this.#inDoubt = this.#inDoubt.filter((it) => it.key !== key || !names.has(it.name));
    const keys = new Set(this.#inDoubt.filter((it) => names.has(it.name)).map((it) => it.key));
    return keys.size > 0 ? { inDoubt: [...keys] } : {};
  }
}
