// Live queries for nodes without `/v1/live`: the query is repeated whenever its view changes. The change stream is
// opened before the first query, so no change is missed. Changes that arrive during a request trigger one more
// request.

import { Feed } from "./changes.js";
import type { PhalanxError } from "../errors.js";
import { refusesPositions } from "../session.js";
import { duration, onAbort } from "../time.js";
import { Call, type Reply, type Transport } from "../transport.js";
import { withQuery } from "../url.js";
import type { Entry, Floors, Spec } from "./entry.js";

export class Refetcher {
  readonly #transport: Transport;
  readonly #floors: Floors;
  readonly #feeds = new Map<string, Feed>();

  constructor(transport: Transport, floors: Floors) {
    this.#transport = transport;
    this.#floors = floors;
  }

  /** Keeps the entry current until `following` aborts. A permanent failure aborts `following` and fails the entry. */
  follow(entry: Entry, following: AbortController): void {
    const { signal } = following;
    const { spec } = entry;
    if (spec.query["page[with]"] !== undefined && !spec.linked) {
      following.abort();
      entry.fail(new TypeError('on nodes older than 0.4.0, "page[with]" needs the `linked` option to detect changes in the linked views'));
      return;
    }
    const feeds = Array.from(new Set([spec.view, ...(spec.linked ?? [])]), (view) => this.#feedOf(view));
    let queryError: PhalanxError | undefined;
    let hasResult = false;
    let isOutdated = true;
    let isFetching = false;

    const showConnection = (): void => {
      const error = queryError ?? feeds.find((feed) => feed.error)?.error;
      if (!signal.aborted && (error || hasResult)) entry.interrupt(error);
    };
    const onRetry = (error: PhalanxError): void => {
      queryError = error;
      showConnection();
    };
    const fail = (error: unknown): void => {
      if (signal.aborted) return;
      following.abort();
      entry.fail(error);
    };
    const refresh = async (): Promise<void> => {
      isOutdated = true;
      if (isFetching || !feeds.every((feed) => feed.positions)) return;
      isFetching = true;
      while (isOutdated) {
        const [{ body, timeline }, after] = await this.#fetch(spec, feeds, signal, onRetry, () => (isOutdated = false));
        signal.throwIfAborted();
        queryError = undefined;
        hasResult = true;
        entry.showResult(this.#transport.checked(body), after, timeline);
        showConnection();
      }
      isFetching = false;
    };
    const onChange = (): void => void refresh().catch(fail);
    const onConnection = (): void => {
      showConnection();
      // If a 401 has cleared the rows, fetch them again now, because resuming the stream does not report a change.
      if (entry.state.result === null && !entry.state.error) onChange();
    };

    for (const feed of feeds) onAbort(signal, feed.listen({ onChange, onConnection, onEnd: fail }));
    // Also refetch after our writes: the stream may be stuck on a failed node.
    this.#transport.writeListeners.add(onChange);
    onAbort(signal, () => this.#transport.writeListeners.delete(onChange));
    showConnection();
    onChange();
  }

  #feedOf(view: string): Feed {
    const feed = this.#feeds.get(view) ?? new Feed(this.#transport, view);
    this.#feeds.set(view, feed);
    return feed;
  }

  /** Retries the query until it succeeds. Returns the reply and the `after` sent. Calls `onStart` before each try. */
  async #fetch(spec: Spec, feeds: Feed[], signal: AbortSignal, onRetry: (error: PhalanxError) => void, onStart: () => void): Promise<[Reply, string]> {
    for (let failures = 0; ; ) {
      signal.throwIfAborted();
      onStart();
      const after = String(feeds.reduce((all, feed) => all.add(String(feed.positions ?? "")), this.#floors.of(spec.view)));
      const waitMs = after ? this.#transport.settings.viewWaitMs : undefined;
      const path = withQuery(spec.path, { ...spec.query, after: after || undefined, wait: duration(waitMs) });
      const call = new Call(this.#transport, { signal });
      call.onRetry = onRetry;
      try {
        return [await call.send({ path, waitMs, expects: spec.items }), after];
      } catch (error) {
        if (refusesPositions(error)) this.#floors.forget();
        else if (!this.#transport.isTransient(error)) throw error;
        // If the node refused the `after` positions, some of them may have come from a change stream. The stream's
        // next `reset` message replaces those, so a retry can succeed.
        onRetry(error as PhalanxError);
        this.#transport.report(error as PhalanxError);
        await this.#transport.pause(++failures, signal);
      }
    }
  }
}
