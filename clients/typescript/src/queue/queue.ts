// An offline queue: commands are stored first and sent when a node can be reached.

import { type BatchResult, type ItemOptions, itemOf } from "../batch.js";
import { PhalanxError, type Problem, messageOf, notify } from "../errors.js";
import { MAX_BYTES, flush, sendable, sizeOf } from "./flush.js";
import { closeGate } from "./gates.js";
import { Handle } from "../handle.js";
import { parse, randomId } from "../json.js";
import type { Metadata } from "../metadata.js";
import { Ledger } from "./ledger.js";
import { type Backlog, aggregateOf } from "../order.js";
import { type QueueStore, type StoredCommand, indexedDbStore } from "./store.js";
import { onAbort, startTimer } from "../time.js";
import type { Transport } from "../transport.js";
import type { AggregateType, Command, RejectionOf } from "../types.js";
import { rejectionOf } from "../writes.js";

type AnyRejection<Api> = RejectionOf<Api, AggregateType<Api>>;

export interface QueueOptions<Api = unknown> {
  /**
   * The user's principal, as `/v1/whoami` names it; any text if the nodes have no authentication. The queue shows and
   * sends only this principal's commands, and only with this principal's token.
   */
  principal: string;
  /**
   * A name of your choice for the cluster. Without it, a client sends a stored command only if one of its `urls` was
   * also used by the client that queued the command. Set this if all URLs may change, or if one URL leads to different
   * clusters.
   */
  cluster?: string | undefined;
  /** Default `indexedDbStore()`. */
  store?: QueueStore | undefined;
  /** If false, commands are sent only by `flush()`. */
  autoFlush?: boolean | undefined;
  /** Called when a command is accepted or fails, in the tab that sent it. A crash may prevent the call. */
  onResult?: ((entry: QueueEntry<Api>, result: BatchResult<AnyRejection<Api>>) => void) | undefined;
}

export type QueueEntry<Api = unknown> = Command<Api> & {
  entryId: string;
  key: string;
  occurredAt: string;
  metadata?: Metadata;
  /** Until a `rejected` or `failed` entry is passed to `resolve`, the later entries of its aggregate are `held`. */
  status: "pending" | "held" | "rejected" | "failed";
  rejection?: AnyRejection<Api>;
  /** Set if `rejected` or `failed`. */
  problem?: Problem;
  /** If true, an earlier attempt of this `failed` entry may have been stored. */
  uncertain?: boolean;
};

export class Queue<Api = unknown> extends Handle {
  readonly #transport: Transport;
  readonly #options: QueueOptions<Api>;
  readonly #store: QueueStore;
  readonly #ledger: Ledger;
  readonly #closing = new AbortController();
  readonly #listeners = new Set<() => void>();
  readonly #stopWatching: (() => void) | undefined;
  #snapshot: readonly QueueEntry<Api>[] = [];
  /** Two promise chains, which serialize store changes and flushes respectively. */
  #changed: Promise<unknown> = Promise.resolve();
  #flushed: Promise<unknown> = Promise.resolve();
  readonly #refresh = coalesced(() => this.#publish());
  readonly #flushSoon = coalesced(() => this.#flushUntilDone());

  /** @internal */
  constructor(transport: Transport, options: QueueOptions<Api>) {
    super();
    if (typeof options?.principal !== "string") throw new TypeError("options.principal must be a string that names the user whose commands are queued");
    this.#transport = transport;
    this.#options = options;
    this.#store = options.store ?? indexedDbStore();
    this.#ledger = new Ledger(transport, this.#store, options.principal, options.cluster);
    transport.order.backlogs.add(this.#backlog);
    this.#stopWatching = this.#store.watch?.(() => this.#onChange());
    this.#onChange();
  }

  /** Returns the entries as last loaded. This and `subscribe` can be passed directly to React's `useSyncExternalStore`. */
  readonly getSnapshot = (): readonly QueueEntry<Api>[] => this.#snapshot;

  /** Calls `listener` once the entries are loaded and after each change, including changes made by another tab. */
  readonly subscribe = (listener: (entries: readonly QueueEntry<Api>[]) => void): (() => void) => {
    const entry = (): void => notify(listener, this.#snapshot);
    this.#listeners.add(entry);
    this.#refresh();
    return () => void this.#listeners.delete(entry);
  };

  /** Resolves once the command is in the store. `occurredAt` is now by default. */
  async add(item: Command<Api> & ItemOptions): Promise<QueueEntry<Api>> {
    const { occurredAt = new Date().toISOString(), ...rest } = itemOf(this.#transport.session, item as Command & ItemOptions);
    const stored: StoredCommand = { ...rest, occurredAt, entryId: randomId(), principal: this.#options.principal, cluster: this.#ledger.cluster };
    if (sizeOf(stored) > MAX_BYTES) throw new RangeError("the command exceeds the 1 MiB request limit");
    const earlier = this.#transport.order.follow(stored);
    if (earlier) {
      stored.hasGate = true;
      closeGate(stored.entryId, earlier);
    }
    await this.#change(async () => {
      await this.#store.append(stored);
      this.#ledger.note(stored, true);
    });
    return this.#entryOf(stored, false);
  }

  /** The commands that are not accepted yet, in order. */
  async entries(): Promise<QueueEntry<Api>[]> {
    await this.#changed;
    const commands = await this.#ledger.load();
    const free = new Set(sendable(commands));
    return commands.map((command) => this.#entryOf(command, !free.has(command)));
  }

  /**
   * Resolves a `rejected` or `failed` entry. `continue` removes the entry and sends its aggregate's later commands.
   * `drop` removes the entry and those later commands. `retry` sends a `failed` entry again, for example after a
   * permission was granted. Does nothing if another tab has already removed the entry.
   */
  async resolve(entry: { entryId: string }, action: "continue" | "drop" | "retry"): Promise<void> {
    if (!["continue", "drop", "retry"].includes(action)) throw new TypeError("the action must be continue, drop or retry");
    if (typeof entry?.entryId !== "string") throw new TypeError("resolve() expects a queue entry");
    await this.#change(async () => {
      const commands = await this.#ledger.load();
      const index = commands.findIndex((command) => command.entryId === entry.entryId);
      const failed = commands[index];
      if (!failed) return;
      if (!failed.failure) throw new TypeError("only a rejected or failed entry can be resolved");
      if (action === "retry") return this.#store.update([{ ...failed, failure: undefined }]);
      const later = commands.slice(index).filter((command) => aggregateOf(command) === aggregateOf(failed));
      return this.#store.remove((action === "drop" ? later : [failed]).map((command) => command.entryId));
    });
  }

  /**
   * Waits for any flush that this or another tab has begun, and then sends all `pending` commands.
   *
   * @throws `PhalanxError` if a command gets no outcome within `retryForMs`. That command stays in the queue.
   */
  flush(): Promise<void> {
    const { signal } = this.#closing;
    const onOutcomes = (outcomes: [StoredCommand, BatchResult][]): void => {
      this.#refresh();
      for (const [command, result] of outcomes) {
        notify(this.#options.onResult, this.#entryOf(command, false), this.#transport.trapped(result as BatchResult<never>));
      }
    };
    const { principal } = this.#options;
    const parts = { transport: this.#transport, store: this.#store, ledger: this.#ledger, principal, onOutcomes };
    // Check the argument's type: a store may pass `task` to a lock library, which calls it with something other than a
    // signal.
    const task = (held?: unknown) => flush({ ...parts, signal: held instanceof AbortSignal ? held : signal });
    // Lock per principal and cluster, so that a queue whose cluster is down does not block other queues.
    const scope = JSON.stringify([principal, this.#ledger.cluster.reduce((a, b) => (a < b ? a : b))]);
    const flushed = Promise.all([this.#flushed, this.#changed]).then(() => {
      signal.throwIfAborted();
      return this.#store.exclusive ? this.#store.exclusive(task, signal, scope) : task();
    });
    this.#flushed = flushed.catch(() => {});
    return flushed;
  }

  /** Stops sending. The commands stay in the store. */
  async close(): Promise<void> {
    this.#closing.abort(new PhalanxError("cancelled", "the queue is closed"));
    this.#stopWatching?.();
    this.#transport.order.backlogs.delete(this.#backlog);
    this.#ledger.close();
    await Promise.all([this.#flushed, this.#changed]);
  }

  readonly #backlog: Backlog = async (aggregates, signal) => {
    // Chain the load onto `#changed`, so that it sees exactly the earlier `add` calls. Ignore errors, because a broken
    // store must not block all writes.
    const loading = this.#changed.then(() => this.#ledger.load()).catch(() => []);
    this.#changed = loading;
    const earlier = new Set((await loading).filter((it) => aggregates.includes(aggregateOf(it))).map((it) => it.entryId));
    if (earlier.size === 0) return;
    const { retryForMs, timeoutMs } = this.#transport.settings;
    await new Promise<void>((resolve, reject) => {
      const refuse = (state: string): void => {
        reject(new PhalanxError("queue-behind", `an earlier command to the same aggregate is ${state}`, { retryable: true }));
      };
      const check = (entries: readonly QueueEntry<Api>[]): void => {
        const statuses = new Set(entries.filter((it) => earlier.has(it.entryId)).map((it) => it.status));
        if (statuses.has("held")) refuse("held in the queue behind a rejected or failed entry; call resolve() on that entry");
        else if (!statuses.has("pending")) resolve();
      };
      const stops = [
        this.subscribe(check),
        startTimer(Math.max(retryForMs, timeoutMs), () => refuse("still in the queue")),
        onAbort(this.#closing.signal, () => refuse("in a queue that was closed")),
      ];
      for (const stop of stops) onAbort(signal, stop);
    });
  };

  async #change(change: () => Promise<void>): Promise<void> {
    this.#closing.signal.throwIfAborted();
    const changed = this.#changed.then(change);
    this.#changed = changed.catch(() => {});
    await changed;
    this.#onChange();
  }

  #onChange(): void {
    this.#refresh();
    if (this.#options.autoFlush !== false) this.#flushSoon();
  }

  async #publish(): Promise<void> {
    if ((this.#listeners.size === 0 && !this.#store.receipts) || this.#closing.signal.aborted) return;
    try {
      this.#snapshot = await this.entries();
      for (const listener of this.#listeners) listener();
    } catch (error) {
      this.#report(error);
    }
  }

  async #flushUntilDone(): Promise<void> {
    const { signal } = this.#closing;
    for (let failures = 0; !signal.aborted; ) {
      try {
        return await this.flush();
      } catch (error) {
        if (!signal.aborted) this.#report(error);
        await this.#transport.pause(++failures, signal);
      }
    }
  }

  #report(cause: unknown): void {
    const isOwn = cause instanceof PhalanxError;
    this.#transport.report(isOwn ? cause : new PhalanxError("store-failed", `the queue's store failed: ${messageOf(cause)}`, { cause }));
  }

  #entryOf(stored: StoredCommand, isHeld: boolean): QueueEntry<Api> {
    const { entryId, type, id, command, key, occurredAt, metadata, failure } = stored;
    const entry = { entryId, type, id, command, body: parse(stored.body), key, occurredAt, ...(metadata && { metadata }), status: isHeld ? "held" : "pending" };
    if (failure) {
      const problem = parse(failure.problem) as Problem;
      const outcome = problem.code === "command-rejected" ? { status: "rejected", rejection: rejectionOf(problem) } : { status: "failed" };
      Object.assign(entry, this.#transport.trapped({ ...outcome, problem, uncertain: failure.uncertain }));
    }
    return entry as unknown as QueueEntry<Api>;
  }
}

/** Prevents overlapping runs of `task`. Calls during a run trigger one rerun. */
function coalesced(task: () => Promise<void>): () => void {
  let isRunning = false;
  let isDue = false;
  const run = async (): Promise<void> => {
    isRunning = true;
    while (isDue) {
      isDue = false;
      await task();
    }
    isRunning = false;
  };
  return () => {
    isDue = true;
    if (!isRunning) void run();
  };
}
