// A query that is repeated whenever its view changes. The change stream is opened first, so no change falls between
// the two, and changes that arrive during a request are covered by one more.

import type { Feed } from "./changes.js";
import { type PhalanxError, notify } from "./errors.js";
import { Positions, refusesPositions } from "./session.js";
import { onAbort, watchVisibility } from "./time.js";
import type { Transport } from "./transport.js";

export interface Page<R> {
  rows: R[];
  next_cursor: string | null;
  /** `dead_letters` counts the aggregates whose events the view has set aside; nodes before 0.4 omit it. */
  lag: { events: number; seconds: number; dead_letters?: number };
  /** With `"page[count]": true`. */
  total?: number;
  total_capped?: boolean;
}

/** A new object after each change, and the same one until then. */
export interface LiveSnapshot<R> extends Partial<Page<R>> {
  /** Unless `live`, the rows may be out of date. A hidden tab is `paused`. `failed` lasts until the last subscriber has left. */
  status: "loading" | "live" | "reconnecting" | "paused" | "failed";
  /** The cause of `reconnecting` or `failed`. */
  error?: unknown;
}

/** Fetches the page once the view has reached `after`. */
export type FetchPage<R> = (after: string, signal: AbortSignal, onRetry: (error: PhalanxError) => void) => Promise<Page<R>>;

/** Runs while it has a subscriber or an iterator, and its tab is visible. */
export class LiveQuery<R> implements AsyncIterable<R[]> {
  readonly #transport: Transport;
  readonly #feeds: Feed[];
  readonly #fetchPage: FetchPage<R>;
  readonly #signal: AbortSignal | undefined;
  readonly #listeners = new Set<() => void>();
  #snapshot: LiveSnapshot<R> = { status: "loading" };
  #running: AbortController | undefined;
  /** The client's positions as of the last `position-unknown`. */
  #refused: string | undefined;

  /** @internal */
  constructor(transport: Transport, feeds: Feed[], fetchPage: FetchPage<R>, signal: AbortSignal | undefined) {
    this.#transport = transport;
    this.#feeds = feeds;
    this.#fetchPage = fetchPage;
    this.#signal = signal;
  }

  /** With `subscribe`, this fits React's `useSyncExternalStore`. Both are bound. */
  readonly getSnapshot = (): LiveSnapshot<R> => this.#snapshot;

  /** Calls `listener` after each new snapshot. Returns the function that unsubscribes. */
  readonly subscribe = (listener: (snapshot: LiveSnapshot<R>) => void): (() => void) => {
    const entry = (): void => notify(listener, this.#snapshot);
    this.#listeners.add(entry);
    if (!this.#running) this.#start();
    return () => {
      if (!this.#listeners.delete(entry) || this.#listeners.size > 0) return;
      this.#running?.abort();
      this.#running = undefined;
      const { error: _, ...last } = this.#snapshot;
      this.#snapshot = { ...last, status: "loading" };
    };
  };

  /** Yields the newest rows; a slow loop skips those in between. It throws once the query has `failed`. */
  [Symbol.asyncIterator](): AsyncIterableIterator<R[]> {
    let isClosed = false;
    let wake: (() => void) | undefined;
    const { subscribe, getSnapshot } = this;
    const items = (async function* (): AsyncGenerator<R[], undefined> {
      const unsubscribe = subscribe(() => wake?.());
      try {
        for (let yielded: R[] | undefined; ; ) {
          const { status, rows, error } = getSnapshot();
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
      // A generator's own `return` would wait behind a pending `next`.
      return() {
        isClosed = true;
        wake?.();
        return items.return(undefined);
      },
    };
  }

  #publish(snapshot: LiveSnapshot<R>): void {
    this.#snapshot = snapshot;
    for (const listener of this.#listeners) listener();
  }

  /** All tabs share a browser's six HTTP/1.1 connections to a host, so a hidden one gives up its streams. */
  #start(): void {
    const running = (this.#running = new AbortController());
    const { signal } = running;
    let following: AbortController | undefined;
    const fail = (error: unknown): void => {
      if (signal.aborted) return;
      running.abort();
      this.#publish({ ...this.#snapshot, status: "failed", error });
    };
    onAbort(signal, () => following?.abort());
    onAbort(
      signal,
      onAbort(this.#signal, () => fail(this.#signal?.reason)),
    );
    watchVisibility(signal, (isHidden) => {
      if (isHidden) {
        following?.abort();
        following = undefined;
        const { error: _, ...last } = this.#snapshot;
        this.#publish({ ...last, status: "paused" });
      } else if (!following) {
        following = new AbortController();
        this.#follow(following.signal, fail);
      }
    });
  }

  #follow(signal: AbortSignal, fail: (error: unknown) => void): void {
    let page: Page<R> | undefined;
    let queryError: PhalanxError | undefined;
    let isOutdated = true;
    let isFetching = false;

    const show = (): void => {
      if (signal.aborted) return;
      const error = queryError ?? this.#feeds.find((feed) => feed.error)?.error;
      const status = error ? "reconnecting" : page ? "live" : "loading";
      const { status: shown, error: shownError, ...shownPage } = this.#snapshot;
      if (status === shown && error === shownError && (!page || page.rows === shownPage.rows)) return;
      this.#publish({ ...(page ?? shownPage), status, ...(error && { error }) });
    };
    const onRetry = (error: PhalanxError): void => {
      queryError = error;
      show();
    };
    const refresh = async (): Promise<void> => {
      isOutdated = true;
      if (isFetching || !this.#feeds.every((feed) => feed.positions)) return;
      isFetching = true;
      while (isOutdated && !signal.aborted) {
        page = await this.#fetch(signal, onRetry, () => (isOutdated = false));
        queryError = undefined;
        show();
      }
      isFetching = false;
    };
    const onChange = (): void => void refresh().catch((error) => signal.aborted || fail(error));

    for (const feed of this.#feeds) onAbort(signal, feed.listen({ onChange, onConnection: show, onEnd: fail }));
    // The stream may hang on a node that the client has left, and then announces no write.
    this.#transport.writeListeners.add(onChange);
    onAbort(signal, () => this.#transport.writeListeners.delete(onChange));
    show();
    onChange();
  }

  /** Tries until it has a page or the failure is permanent. `onStart` marks the changes so far as covered. */
  async #fetch(signal: AbortSignal, onRetry: (error: PhalanxError) => void, onStart: () => void): Promise<Page<R>> {
    for (let failures = 0; ; ) {
      signal.throwIfAborted();
      onStart();
      // Lost writes stay in the session, so that the application's next read is told of them.
      const own = this.#transport.session.after();
      const after = new Positions().add(own === this.#refused ? "" : own);
      for (const feed of this.#feeds) after.add(String(feed.positions ?? ""));
      try {
        return await this.#fetchPage(String(after), signal, onRetry);
      } catch (error) {
        if (refusesPositions(error)) this.#refused = own;
        else if (!this.#transport.isTransient(error)) throw error;
        // If the stream's positions are the lost ones, its `reset` is on the way.
        onRetry(error as PhalanxError);
        this.#transport.report(error as PhalanxError);
        await this.#transport.pause(++failures, signal);
      }
    }
  }
}
