// One `POST /v1/live` stream. The node keeps no state between streams. So when the queries, the token or the node
// change, the client opens a new stream and sends the old cursors. If the node lacks that route, each query is instead
// refetched whenever its view changes.

import { PhalanxError, type Problem, hasCode, isNotServing, problemError } from "../errors.js";
import { refusesPositions } from "../session.js";
import { dataOf, messagesOf } from "../stream.js";
import { backoffMs, sleep, startTimer } from "../time.js";
import { Call, type Reply, type Transport } from "../transport.js";
import { isCrossOrigin, withQuery } from "../url.js";
import type { Entry, Floors } from "./entry.js";
import type { Refetcher } from "./refetch.js";

/** HTTP statuses that mean `/v1/live` is unavailable: the node is too old, or a gateway blocks the route. */
const NO_ROUTE = new Set([403, 404, 405, 413, 501]);
const MAX_ROUTE_CHECK_INTERVAL_MS = 60_000;
/** How long queries stay `live` after an expected disconnect. */
const GRACE_MS = 2000;

interface LiveMessage {
  name: string;
  result?: unknown;
  cursor?: string;
  lag?: unknown;
  following?: boolean;
  problem?: Problem;
  final?: boolean;
}

/** A query on one connection, identified by its index. */
interface Slot {
  entry: Entry;
  after: string;
  isAnswered: boolean;
}

export class Channel {
  readonly #transport: Transport;
  readonly #floors: Floors;
  readonly #refetcher: Refetcher;
  /** The queries that are refetched because the node lacks `/v1/live`. */
  readonly #refetching = new Map<Entry, AbortController>();
  #entries: Entry[] = [];
  #running: AbortController | undefined;
  #stopGrace: (() => void) | undefined;
  #isOnStandby = false;

  constructor(transport: Transport, floors: Floors, refetcher: Refetcher) {
    this.#transport = transport;
    this.#floors = floors;
    this.#refetcher = refetcher;
    // If the stream comes from a standby, reconnect after each write by this client. A standby cannot tell when its
    // rows include that write.
    transport.writeListeners.add(() => {
      if (this.#isOnStandby) this.#restart(this.#entries);
    });
  }

  /** Replaces the queries. An empty list closes the connection. */
  carry(entries: Entry[]): void {
    if (entries.length === this.#entries.length && entries.every((entry, index) => entry === this.#entries[index])) return;
    this.#restart(entries);
  }

  #restart(entries: Entry[]): void {
    this.#entries = entries;
    this.#isOnStandby = false;
    this.#running?.abort();
    const { signal } = (this.#running = new AbortController());
    if (this.#refetching.size > 0) this.#refetch(entries);
    if (entries.length === 0) return;
    this.#run(signal).catch((error: unknown) => {
      if (signal.aborted) return;
      this.#refetch([]);
      for (const entry of entries) entry.fail(error);
    });
  }

  async #run(signal: AbortSignal): Promise<void> {
    for (let failures = 0; !signal.aborted; ) {
      // The node lacks `/v1/live`, so wait before trying that route again. Adding 5 makes the first wait about three
      // seconds.
      if (this.#refetching.size > 0) await sleep(backoffMs(failures + 5, MAX_ROUTE_CHECK_INTERVAL_MS), signal);
      const slots = this.#entries.map((entry): Slot => {
        const after = entry.cursor ? this.#floors.own() : String(this.#floors.of(entry.spec.view));
        return { entry, after, isAnswered: false };
      });
      try {
        const reply = await this.#open(slots, signal);
        if (!signal.aborted) this.#refetch(reply ? [] : this.#entries);
        const openedAt = performance.now();
        if (reply) await this.#read(reply, slots, signal);
        if (performance.now() - openedAt > 1000) failures = 0;
      } catch (error) {
        if (signal.aborted || !this.#transport.isTransient(error)) throw error;
        this.#interrupt(error);
        this.#transport.report(error);
      }
      await this.#transport.pause(++failures, signal);
    }
  }

  /** Opens the stream. Returns `undefined` if `/v1/live` is unavailable. */
  async #open(slots: Slot[], signal: AbortSignal): Promise<Reply | undefined> {
    const byName = (valueOf: (slot: Slot) => unknown): object => Object.fromEntries(slots.map(valueOf).entries());
    const queries = byName(({ entry: { spec }, after }) => withQuery(spec.path, { ...spec.query, after: after || undefined }));
    const body = JSON.stringify({ queries, cursors: byName(({ entry }) => entry.cursor) });
    const { timeoutMs, liveSilenceMs, urls } = this.#transport.settings;
    const settings = { signal, timeoutMs: Math.min(timeoutMs, liveSilenceMs) };
    // A node without `/v1/live` fails the CORS preflight. The browser reports that like an outage, so only a request to
    // another route can tell the two apart.
    const mayBePreflight = (error: unknown): boolean => hasCode(error, "unreachable") && urls.some(isCrossOrigin);
    for (let suspicions = 0; suspicions < 3; suspicions++) {
      const call = new Call(this.#transport, settings);
      call.onRetry = (error) => {
        if (mayBePreflight(error)) throw error;
        this.#interrupt(error);
      };
      try {
        return await call.send({ method: "POST", path: "/v1/live", body, streams: "text/event-stream" });
      } catch (error) {
        if (error instanceof PhalanxError && NO_ROUTE.has(error.status ?? 0)) break;
        if (!mayBePreflight(error)) throw error;
      }
      if (this.#refetching.size > 0) break;
      const probe = new Call(this.#transport, settings);
      probe.onRetry = (error) => this.#interrupt(error);
      await probe.send({ path: "/v1/whoami", expects: "principal" });
    }
    return undefined;
  }

  async #read(reply: Reply, slots: Slot[], signal: AbortSignal): Promise<void> {
    const showEnd = (): void => {
      if (!signal.aborted) this.#interrupt(new PhalanxError("unreachable", `the live stream of ${reply.url} was closed or timed out`, { retryable: true }));
    };
    let isRoutine = false;
    this.#isOnStandby = reply.isStandby;
    for await (const message of messagesOf(this.#transport, reply, signal, this.#transport.settings.liveSilenceMs, () => (isRoutine = true))) {
      this.#stopGrace?.();
      if (!["result", "status", "error"].includes(message.event)) continue;
      const data = dataOf(message) as LiveMessage | undefined;
      const slot = slots[Number(data?.name)];
      if (!data || !slot) continue;
      if (reply.isStandby) delete data.cursor;
      if (message.event === "status") {
        this.#onStatus(slot, data);
        continue;
      }
      slot.isAnswered = true;
      if (!data.problem) {
        slot.entry.showResult(data.result, data.cursor ?? "", reply.timeline);
      } else if (isNotServing(data.problem)) {
        this.#transport.leave(reply.url);
        return this.#interrupt(problemError(data.problem));
      } else if (data.final && slot.entry.cursor) {
        // A switch to a standby invalidates cursors but not positions, so the next stream uses `after`.
        for (const { entry } of slots) entry.cursor = undefined;
        return this.#interrupt(asRetryable(problemError(data.problem)));
      } else {
        this.#onProblem(slots, slot, problemError(data.problem), data.final === true);
      }
    }
    if (signal.aborted) return;
    this.#stopGrace?.();
    if (isRoutine) this.#stopGrace = startTimer(GRACE_MS, showEnd);
    else showEnd();
  }

  #onStatus({ entry, isAnswered }: Slot, { lag, cursor, following }: LiveMessage): void {
    entry.showLag(lag, cursor);
    if (isAnswered || following !== false) return;
    const detail = `the view ${entry.spec.view} has not caught up with this client's earlier writes and reads`;
    entry.interrupt(problemError({ code: "view-behind", detail, retryable: true, lag }));
  }

  /** Fails or interrupts one query after an error. If a new stream is needed instead, throws a retryable error. */
  #onProblem(slots: Slot[], { entry, after }: Slot, error: PhalanxError, isFinal: boolean): void {
    if (isFinal && after && refusesPositions(error)) {
      this.#floors.forget();
      for (const slot of slots) slot.entry.cursor = undefined;
      throw asRetryable(error);
    }
    if (isFinal || !error.retryable) return entry.fail(error);
    entry.interrupt(error);
    this.#transport.report(error);
  }

  #interrupt(error: PhalanxError): void {
    this.#stopGrace?.();
    if (this.#refetching.size > 0) return;
    for (const entry of this.#entries) if (entry.state.status !== "failed" || error.status === 401) entry.interrupt(error);
  }

  /**
   * Sets which queries are kept current by refetching. New queries start before old ones stop, so that a change stream
   * that they share stays open.
   */
  #refetch(entries: Entry[]): void {
    for (const entry of entries.filter((it) => !this.#refetching.has(it))) {
      const following = new AbortController();
      this.#refetching.set(entry, following);
      this.#refetcher.follow(entry, following);
    }
    for (const [entry, following] of this.#refetching) {
      if (entries.includes(entry)) continue;
      following.abort();
      this.#refetching.delete(entry);
    }
  }
}

function asRetryable(error: PhalanxError): PhalanxError {
  return new PhalanxError(error.code, error.message, { ...error, retryable: true });
}
