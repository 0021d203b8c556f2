// Tracks one queue's commands in a store that users, clusters and tabs share. The queue always loads its commands
// through the ledger. If another tab has sent one, the ledger records its position in this client's session before it
// disappears from the queue.

import { PhalanxError } from "../errors.js";
import { aggregateOf } from "../order.js";
import type { Pending } from "../pending.js";
import type { Transport } from "../transport.js";
import type { QueueStore, Receipt, StoredCommand } from "./store.js";
import { sendable } from "./flush.js";

export class Ledger {
  /** The cluster name or URLs stored with each command. */
  readonly cluster: string[];
  readonly #transport: Transport;
  readonly #store: QueueStore;
  readonly #principal: string;
  /** The queue's commands, keyed by `entryId`. `pending` is unset if the command has failed or waits behind a failed one. */
  readonly #known = new Map<string, { aggregate: string; pending?: Pending | undefined }>();
  #loaded: Promise<unknown> = Promise.resolve();
  #hasReportedForeign = false;
  #isClosed = false;

  constructor(transport: Transport, store: QueueStore, principal: string, cluster: string | undefined) {
    this.cluster = cluster === undefined ? transport.settings.urls : [cluster];
    this.#transport = transport;
    this.#store = store;
    this.#principal = principal;
  }

  /** Loads the queue's commands. Loads run one at a time, so that a stale result cannot re-add a removed command. */
  load(): Promise<StoredCommand[]> {
    const loading = this.#loaded.then(() => this.#load());
    this.#loaded = loading.catch(() => {});
    return loading;
  }

  note(command: StoredCommand, isPending: boolean): void {
    const known = this.#known.get(command.entryId) ?? { aggregate: aggregateOf(command) };
    this.#known.set(command.entryId, known);
    if (isPending && !this.#isClosed) {
      const sentAt = command.isSent ? (command.sentAt ?? 0) : undefined;
      known.pending ??= this.#transport.pending.add(command, sentAt);
      known.pending.sentAt ??= sentAt;
    } else {
      this.#transport.pending.settle(known.pending);
      known.pending = undefined;
    }
  }

  noteSent(commands: StoredCommand[]): void {
    for (const { entryId, sentAt } of commands) {
      const pending = this.#known.get(entryId)?.pending;
      if (pending) pending.sentAt ??= sentAt;
    }
  }

  /** Removes commands that this tab has sent. */
  async accept(receipts: Receipt[]): Promise<void> {
    for (const { entryId, position } of receipts) this.#transport.pending.settle(this.#known.get(entryId)?.pending, position);
    const entryIds = receipts.map(({ entryId }) => entryId);
    await this.#store.remove(entryIds, receipts);
  }

  close(): void {
    this.#isClosed = true;
    for (const { pending } of this.#known.values()) this.#transport.pending.settle(pending);
  }

  async #load(): Promise<StoredCommand[]> {
    const gone = new Map(this.#known);
    const commands = (await this.#store.load()).filter((command) => command.principal === this.#principal && this.#isForCluster(command));
    for (const { entryId } of commands) gone.delete(entryId);

    const isOfOthers = [...gone.values()].some(({ pending }) => !pending?.position);
    for (const { entryId, position, timeline } of (isOfOthers && (await this.#store.receipts?.())) || []) {
      const known = gone.get(entryId);
      if (!known) continue;
      this.#transport.session.wroteTo(known.aggregate, position, timeline);
      this.#transport.pending.settle(known.pending, position);
      this.#transport.announceWrite();
    }
    for (const [entryId, { pending }] of gone) {
      this.#known.delete(entryId);
      this.#transport.pending.settle(pending);
    }
    const free = new Set(sendable(commands));
    for (const command of commands) this.note(command, free.has(command));
    return commands;
  }

  #isForCluster({ cluster }: StoredCommand): boolean {
    if (!cluster || cluster.some((name) => this.cluster.includes(name) || this.#transport.settings.urls.includes(name))) return true;
    if (!this.#hasReportedForeign) {
      const message = `some commands were queued for another cluster and are not being sent; if only the cluster's name or URL has changed, open the queue with cluster: "${cluster[0]}"`;
      this.#transport.report(new PhalanxError("wrong-cluster", message));
    }
    this.#hasReportedForeign = true;
    return false;
  }
}
