// The change streams of views. If the node lacks `/v1/live`, all live queries of a view share its change stream.

import type { PhalanxError } from "../errors.js";
import { Positions } from "../session.js";
import { ResumingStream, type Source, type Stream } from "../stream.js";
import type { Transport } from "../transport.js";
import { segment } from "../url.js";

/**
 * After a `reset`, read all rows again, passing `positions` as `after`. After a `change`, read the listed rows again,
 * passing `position` as `after`.
 */
export type ViewChange =
  | { kind: "reset"; reason: string; positions: string }
  | { kind: "change"; position: string; rows: { key: string | number | bigint; removed: boolean }[] };

export function changesOf(view: string): Source<ViewChange> {
  return {
    path: `/v1/views/${segment(view)}/changes`,
    isOfOneToken: true,
    read: (kind, data) => (kind === "reset" || kind === "change" ? ({ ...(data as object), kind } as ViewChange) : undefined),
  };
}

export interface FeedListener {
  onChange(): void;
  /** `Feed.error` has changed. */
  onConnection(): void;
  onEnd(error: unknown): void;
}

/** One view's stream, open while it has listeners. */
export class Feed {
  /** The positions received so far; absent until the first `reset`. */
  positions: Positions | undefined;
  /** Why the stream is disconnected. */
  error: PhalanxError | undefined;
  readonly #transport: Transport;
  readonly #source: Source<ViewChange>;
  readonly #listeners = new Set<FeedListener>();
  #stream: Stream<ViewChange> | undefined;

  constructor(transport: Transport, view: string) {
    this.#transport = transport;
    this.#source = changesOf(view);
  }

  listen(listener: FeedListener): () => void {
    this.#listeners.add(listener);
    if (!this.#stream) void this.#follow();
    return () => {
      if (this.#listeners.delete(listener) && this.#listeners.size === 0) this.#close();
    };
  }

  async #follow(): Promise<void> {
    const onConnection = (error: PhalanxError | undefined): void => {
      if (this.#stream !== stream) return;
      this.error = error;
      for (const listener of this.#listeners) listener.onConnection();
    };
    const stream: Stream<ViewChange> = new ResumingStream(this.#transport, { ...this.#source, onConnection }, {});
    this.#stream = stream;
    try {
      for await (const change of stream) {
        if (this.#stream !== stream) return;
        if (change.kind === "reset") this.positions = new Positions().add(change.positions);
        else this.positions?.add(change.position);
        for (const listener of this.#listeners) listener.onChange();
      }
    } catch (error) {
      if (this.#stream !== stream) return;
      const listeners = [...this.#listeners];
      this.#listeners.clear();
      this.#close();
      for (const listener of listeners) listener.onEnd(error);
    }
  }

  #close(): void {
    this.#stream?.close();
    this.#stream = this.positions = this.error = undefined;
  }
}
