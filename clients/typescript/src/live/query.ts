// The application's handle to a live query. It offers snapshots for UI frameworks, and an async iterator.

import { notify } from "../errors.js";
import { Handle } from "../handle.js";
import type { Positions } from "../session.js";
import { onAbort, watchVisibility } from "../time.js";
import { type Entry, type Spec, keyOf } from "./entry.js";
import type { Hub } from "./hub.js";

export interface Page<R> {
  rows: R[];
  next_cursor: string | null;
  /**
   * `dead_letters` counts the aggregates whose newest events may be missing because a handler failed.
   * `events` and `seconds` include those events.
   * `outdated` means that a rebuild will replace the rows, usually because older code wrote them.
   */
  lag: { events: number; seconds: number; dead_letters: number; outdated: boolean };
  /** The number of matching rows. Present only if the query has `"page[count]": true`; `null` with `dead_letters`. */
  total?: number | null;
  total_capped?: boolean;
}

interface LiveStatus {
  /**
   * While `live`, the result trails the log by its `lag`; in any other status it may be further out of date. A query in
   * a hidden tab is `paused`. `failed` lasts until the token, permissions or deployment change.
   */
  status: "loading" | "live" | "reconnecting" | "paused" | "failed";
  /** The cause of `reconnecting` or `failed`. */
  error?: unknown;
}

/** The state of a live query. `getSnapshot` returns the same object until something changes. */
export interface LiveSnapshot<R> extends LiveStatus, Partial<Page<R>> {}

export interface LiveGroupsSnapshot<G> extends LiveStatus {
  groups?: G[];
  truncated?: boolean;
  lag?: Page<G>["lag"];
}

export type LiveGroups<G> = LiveQuery<G, LiveGroupsSnapshot<G>>;

/** A query that keeps its result current. It runs while it has a subscriber or an iterator, and its tab is visible. */
export class LiveQuery<R, S extends LiveStatus = LiveSnapshot<R>> extends Handle implements AsyncIterable<R[]> {
  /** @internal Identifies the query: identical queries have the same key. */
  readonly key: string;
  /** @internal The positions that the snapshot includes. */
  positions: Positions | undefined;
  /** @internal The highest positions that the snapshot may include. They may be ahead of `positions`. */
  furthest: Positions | undefined;
  readonly #hub: Hub;
  readonly #spec: Spec;
  readonly #signal: AbortSignal | undefined;
  readonly #listeners = new Set<() => void>();
  #snapshot = { status: "loading" } as S;
  /** The result in the snapshot, and the user for whom it was read. */
  #result: object | null = null;
  #user: number;
  #running: AbortController | undefined;

  /** @internal */
  constructor(hub: Hub, spec: Spec, signal: AbortSignal | undefined) {
    super();
    this.#hub = hub;
    this.#spec = spec;
    try {
      this.key = keyOf(spec);
      this.#signal = signal;
    } catch (error) {
      // Filter values may be user input, so fail the query instead of the render.
      this.key = String(error);
      this.#signal = AbortSignal.abort(error);
    }
    this.#user = hub.transport.credentials.user;
  }

  /** This and `subscribe` can be passed directly to React's `useSyncExternalStore`. */
  readonly getSnapshot = (): S => {
    const { user } = this.#hub.transport.credentials;
    if (user !== this.#user) {
      this.#user = user;
      this.#result = null;
      this.#snapshot = (this.#signal?.aborted ? { status: "failed", error: this.#signal.reason } : { status: "loading" }) as S;
    }
    return this.#snapshot;
  };

  /** Calls `listener` after each new snapshot. Returns the function that unsubscribes. */
  readonly subscribe = (listener: (snapshot: S) => void): (() => void) => {
    let told = this.getSnapshot();
    return this.observe(() => {
      if (told !== this.getSnapshot()) notify(listener, (told = this.#snapshot));
    });
  };

  /** @internal Like `subscribe`, but `listener` is also called when only `positions` advance. */
  observe(listener: () => void): () => void {
    this.#listeners.add(listener);
    if (!this.#running) this.#start();
    return () => {
      if (!this.#listeners.delete(listener) || this.#listeners.size > 0) return;
      this.#running?.abort();
      this.#running = undefined;
      this.#publish("loading");
    };
  }

  /** Yields the newest rows or groups; a slow loop skips those in between. It throws once the query has `failed`. */
  [Symbol.asyncIterator](): AsyncIterableIterator<R[]> {
    const member = this.#spec.items;
    let isClosed = false;
    let wake: (() => void) | undefined;
    const { subscribe, getSnapshot } = this;
    const items = (async function* (): AsyncGenerator<R[], undefined> {
      const unsubscribe = subscribe(() => wake?.());
      try {
        for (let yielded: R[] | undefined; ; ) {
          const { status, [member]: rows, error } = getSnapshot() as LiveSnapshot<R> & LiveGroupsSnapshot<R>;
          if (isClosed) return;
          if (status === "failed") throw error;
          if (status === "live" && rows && rows !== yielded) yield (yielded = rows);
          else await new Promise<void>((resolve) => (wake = resolve));
        }
      } finally {
        unsubscribe();
      }
    })();
    return {
      [Symbol.asyncIterator]() {
        return this;
      },
      next: () => items.next(),
      // Wake the generator first. Otherwise its `return` would be queued until a pending `next` resolves.
      return() {
        isClosed = true;
        wake?.();
        return items.return(undefined);
      },
    };
  }

  /** Updates the snapshot and notifies the listeners. If `result` is omitted, the previous result is kept. */
  #publish(status: S["status"], error?: unknown, result?: object | null): void {
    const last = this.getSnapshot();
    const next = result === undefined ? this.#result : result;
    if (status !== last.status || error !== last.error || next !== this.#result) {
      this.#result = next;
      this.#snapshot = { ...next, status, ...(error !== undefined && { error }) } as S;
    }
    for (const listener of this.#listeners) listener();
  }

  /**
   * Runs the query, but pauses it while the tab is hidden. All tabs share a browser's six HTTP/1.1 connections to a
   * host, so a hidden tab should not occupy one.
   */
  #start(): void {
    const { signal } = (this.#running = new AbortController());
    const { credentials } = this.#hub.transport;
    let entry: Entry | undefined;
    let isHidden = false;
    const show = (): void => {
      if (entry?.user !== credentials.user) return;
      const { status, error, result } = entry.state;
      if (result) [this.positions, this.furthest] = [entry.positions, entry.furthest];
      this.#publish(status, error, result);
    };
    const update = (): void => {
      const isWanted = !signal.aborted && !this.#signal?.aborted && !isHidden;
      if (entry && (!isWanted || entry.user !== credentials.user || entry.state.status === "failed")) {
        this.#hub.leave(entry, show);
        entry = undefined;
      }
      if (signal.aborted || entry) return;
      if (this.#signal?.aborted) return this.#publish("failed", this.#signal.reason);
      if (isHidden) return this.#publish("paused");
      entry = this.#hub.join(this.#spec, show);
      // If the same query is already running, its rows may be available at once. Show them only after `subscribe` has
      // returned, because a listener may need the unsubscribe function.
      queueMicrotask(show);
      this.#publish("loading");
    };
    watchVisibility(signal, (hidden) => {
      isHidden = hidden;
      update();
    });
    for (const stop of [update, credentials.subscribe(update), onAbort(this.#signal, update)]) onAbort(signal, stop);
  }
}
