// Server-sent events that resume at any node. The next chunk is read only when the previous messages are consumed,
// so the id from which a stream resumes is always that of the last consumed one.

import { hasExpired } from "./credentials.js";
import { PhalanxError, isProblem, problemError } from "./errors.js";
import { Handle } from "./handle.js";
import { parse } from "./json.js";
import { onCrowding } from "./live/crowding.js";
import type { CallOptions } from "./options.js";
import { type Message, SseParser } from "./sse.js";
import { onAbort, onWake, sleep, startTimer } from "./time.js";
import { Call, type Reply, type Transport } from "./transport.js";
import { type Query, withQuery } from "./url.js";

/**
 * How long a stream stays disconnected when the browser has run out of connections, so that a waiting request and its
 * CORS preflight can be sent.
 */
const GIVE_WAY_MS = 500;

export interface StreamOptions extends CallOptions {
  /** The `cursor` of an earlier stream, to resume after it. */
  cursor?: string | undefined;
}

/** Connects at the first `next()`, and reconnects until the loop is left, `close()` is called or the signal aborts. */
export interface Stream<T> extends AsyncIterableIterator<T> {
  /** The position after the latest item. Store it once that item is handled. */
  readonly cursor: string | undefined;
  /** Ends the iteration without an error, even while it is waiting. */
  close(): void;
}

export interface Source<T> {
  path: string;
  query?: Query;
  /** Parameters sent only until there is an event id. */
  start?: Query;
  /** Whether the ids are sequence numbers, which are valid on only one timeline. If so, the cursor includes the timeline. */
  isOfOneTimeline?: boolean;
  /** If true, a token change discards the cursor, because the consumer's rows were read with the old token. */
  isOfOneToken?: boolean;
  /** Converts a message to an item of the stream. Returns `undefined` for an unknown kind of message. */
  read(kind: string, data: unknown, timeline: string): T | undefined;
}

export class ResumingStream<T> extends Handle implements Stream<T> {
  cursor: string | undefined;
  readonly #transport: Transport;
  readonly #source: Source<T>;
  readonly #closing = new AbortController();
  readonly #items: AsyncGenerator<T, undefined>;

  constructor(transport: Transport, source: Source<T>, options: StreamOptions) {
    super();
    if (options.cursor !== undefined && !/^[!-~]+$/.test(options.cursor)) throw new TypeError("the cursor option must be the cursor of an earlier stream");
    this.cursor = options.cursor;
    this.#transport = transport;
    this.#source = source;
    this.#items = this.#run(options.signal);
  }

  [Symbol.asyncIterator](): this {
    return this;
  }

  next(): Promise<IteratorResult<T, undefined>> {
    return this.#items.next();
  }

  return(): Promise<IteratorResult<T, undefined>> {
    this.#closing.abort();
    return this.#items.return(undefined);
  }

  close(): void {
    void this.return();
  }

  async *#run(signal: AbortSignal | undefined): AsyncGenerator<T, undefined> {
    const closed = this.#closing.signal;
    const stopListening = onAbort(signal, () => this.#closing.abort());
    const { credentials } = this.#transport;
    let { version } = credentials;
    try {
      for (let failures = 0; !closed.aborted; ) {
        if (this.#source.isOfOneToken && version !== credentials.version) this.cursor = undefined;
        version = credentials.version;
        const connection = new AbortController();
        const stops = [onAbort(closed, () => connection.abort()), credentials.subscribe(() => connection.abort())];
        try {
          const reply = await this.#connect(connection.signal);
          const openedAt = performance.now();
          if (reply) yield* this.#read(reply, connection.signal);
          // Keep backing off if the node closes streams immediately.
          if (reply && performance.now() - openedAt > 1000) failures = 0;
        } finally {
          for (const stop of stops) stop();
        }
        await this.#transport.pause(++failures, closed);
      }
      signal?.throwIfAborted();
    } finally {
      stopListening();
    }
  }

  async #connect(signal: AbortSignal): Promise<Reply | undefined> {
    const { path, query, start, isOfOneTimeline } = this.#source;
    const [id, timeline] = isOfOneTimeline ? (this.cursor?.split("@") ?? []) : [this.cursor];
    const call = new Call(this.#transport, { signal });
    try {
      return await call.send({
        path: withQuery(path, { ...query, ...(id === undefined && start), checkpoints: true }),
        headers: { "Last-Event-ID": id, "Phalanx-Timeline": timeline },
        streams: "text/event-stream",
      });
    } catch (error) {
      if (signal.aborted) return undefined;
      if (!this.#transport.isTransient(error)) throw error;
      this.#transport.report(error);
      return undefined;
    }
  }

  async *#read(reply: Reply, signal: AbortSignal): AsyncGenerator<T, undefined> {
    for await (const message of messagesOf(this.#transport, reply, signal, this.#transport.settings.silenceMs)) {
      const item = this.#itemOf(message, reply.timeline);
      if (message.id) this.cursor = this.#source.isOfOneTimeline ? `${message.id}@${reply.timeline}` : message.id;
      if (item !== undefined) yield item;
    }
  }

  #itemOf(message: Message, timeline: string): T | undefined {
    const { event, data } = message;
    if (data === undefined || event === "checkpoint") return undefined;
    const value = dataOf(message);
    if (event !== "error") return this.#source.read(event, value, timeline);
    throw isProblem(value) ? problemError(value) : new PhalanxError("unexpected-response", `the stream ended with ${data}`);
  }
}

/**
 * Yields the messages of one connection, until the signal aborts or the tab wakes from sleep. If the connection ends
 * or falls silent, the client fails over to another node. It does not fail over if the token has merely expired, or
 * if the connection was closed to make room for a request.
 */
export async function* messagesOf(
  transport: Transport,
  reply: Reply,
  signal: AbortSignal,
  silenceMs: number,
  onRoutineEnd?: () => void,
): AsyncGenerator<Message, undefined> {
  const reader = reply.response.body?.getReader();
  if (!reader) return;
  const hangUp = (): void => void reader.cancel().catch(() => {});
  let cause: "wake" | "crowding" | "silence" | "break" | undefined;
  const endBy = (reason: typeof cause) => (): undefined => {
    cause ??= reason;
    hangUp();
  };
  const stops = [onAbort(signal, hangUp), onWake(endBy("wake")), onCrowding(reply.url, endBy("crowding"))];
  const openedAt = performance.now();
  const parser = new SseParser();
  try {
    for (;;) {
      // The timer runs only during a read, so that a slow consumer is not mistaken for a silent node.
      const stopTimer = startTimer(silenceMs, endBy("silence"));
      const chunk = await reader.read().catch(endBy("break"));
      stopTimer();
      if (!chunk?.value) break;
      for (const message of parser.push(chunk.value)) {
        if (signal.aborted) return;
        yield message;
      }
    }
    if (cause === "wake" || signal.aborted) return;
    // A node closes a stream when its token expires. A close within the first second counts as a node failure instead,
    // even if the token looks expired.
    const isExpiry = !cause && hasExpired(reply.token) && performance.now() - openedAt > 1000;
    if (isExpiry || cause === "crowding") onRoutineEnd?.();
    else transport.leave(reply.url);
    if (cause === "crowding") await sleep(GIVE_WAY_MS, signal);
  } finally {
    for (const stop of stops) stop();
    hangUp();
  }
}

export function dataOf({ event, data }: Message): unknown {
  try {
    return data === undefined ? undefined : parse(data);
  } catch (cause) {
    throw new PhalanxError("unexpected-response", `a stream's "${event}" message is not JSON`, { cause });
  }
}
