// One `POST /v1/live` stream. The node keeps no state between streams. So when the queries, the token or the node
// change, the client opens a new stream and sends the old cursors.

import { PhalanxError, type Problem, isNotServing, problemError } from "../errors.js";
import { refusesPositions } from "../session.js";
import { dataOf, messagesOf } from "../stream.js";
import { startTimer } from "../time.js";
import { Call, type Reply, type Transport } from "../transport.js";
import { withQuery } from "../url.js";
import type { Entry, Floors } from "./entry.js";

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
  #entries: Entry[] = [];
  #running: AbortController | undefined;
  #stopGrace: (() => void) | undefined;
  #isOnStandby = false;

  constructor(transport: Transport, floors: Floors) {
    this.#transport = transport;
    this.#floors = floors;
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
    if (entries.length === 0) return;
    this.#run(signal).catch((error: unknown) => {
      if (signal.aborted) return;
      for (const entry of entries) entry.fail(error);
    });
  }

  async #run(signal: AbortSignal): Promise<void> {
    for (let failures = 0; !signal.aborted; ) {
      const slots = this.#entries.map((entry): Slot => {
        const after = entry.cursor ? this.#floors.own() : String(this.#floors.of(entry.spec.view));
        return { entry, after, isAnswered: false };
      });
      try {
        const reply = await this.#open(slots, signal);
        const openedAt = performance.now();
        await this.#read(reply, slots, signal);
        if (performance.now() - openedAt > 1000) failures = 0;
      } catch (error) {
        if (signal.aborted || !this.#transport.isTransient(error)) throw error;
        this.#interrupt(error);
        this.#transport.report(error);
      }
      await this.#transport.pause(++failures, signal);
    }
  }

  #open(slots: Slot[], signal: AbortSignal): Promise<Reply> {
    const byName = (valueOf: (slot: Slot) => unknown): object => Object.fromEntries(slots.map(valueOf).entries());
    const queries = byName(({ entry: { spec }, after }) => withQuery(spec.path, { ...spec.query, after: after || undefined }));
    const body = JSON.stringify({ queries, cursors: byName(({ entry }) => entry.cursor) });
    const { timeoutMs, liveSilenceMs } = this.#transport.settings;
    const call = new Call(this.#transport, { signal, timeoutMs: Math.min(timeoutMs, liveSilenceMs) });
    call.onRetry = (error) => this.#interrupt(error);
    return call.send({ method: "POST", path: "/v1/live", body, streams: "text/event-stream" });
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
    for (const entry of this.#entries) if (entry.state.status !== "failed" || error.status === 401) entry.interrupt(error);
  }
}

function asRetryable(error: PhalanxError): PhalanxError {
  return new PhalanxError(error.code, error.message, { ...error, retryable: true });
}
