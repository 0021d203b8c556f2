// Where the offline queue keeps its commands, and the store for browsers.

import type { Metadata } from "../metadata.js";
import type { Expected } from "../session.js";
import { withLock } from "./lock.js";

/** A command in a store. It is plain JSON. */
export interface StoredCommand {
  /** The entry's id, which is unique in the store. */
  entryId: string;
  principal: string;
  /**
   * The name or URLs of the command's cluster. Release 0.3.0 did not store this, so the first queue to send such a
   * command fills it in.
   */
  cluster?: string[] | undefined;
  type: string;
  id: string;
  command: string;
  /** The body is stored as JSON text, so that every attempt sends the same bytes. */
  body: string;
  key: string;
  occurredAt: string;
  metadata?: Metadata | undefined;
  expected?: Expected | undefined;
  /** Set before the first attempt. From then on, the command may have been applied. */
  isSent?: boolean;
  /** `Date.now()` when `isSent` was set. Release 0.3.0 did not store this. */
  sentAt?: number | undefined;
  /** Whether the command must wait for an earlier ordered call to its aggregate. */
  hasGate?: boolean;
  /** The failure that blocks the aggregate's later commands. `problem` is JSON text. */
  failure?: { problem: string; uncertain: boolean } | undefined;
}

/** The log position and timeline at which the cluster has stored a command. */
export interface Receipt {
  entryId: string;
  position: string;
  timeline: string;
}

/** Storage for an offline queue. Each change must be atomic, and durable when its promise resolves. */
export interface QueueStore {
  /** All commands, in the order of `append`. */
  load(): Promise<StoredCommand[]>;
  append(command: StoredCommand): Promise<void>;
  /** Replaces the commands with matching `entryId`s, keeping their order. Ignores commands that are no longer stored. */
  update(commands: StoredCommand[]): Promise<void>;
  /**
   * Removes these commands. `receipts` is passed if the cluster has accepted them. Only a store that several clients
   * share needs to keep the receipts.
   */
  remove(entryIds: string[], receipts?: Receipt[]): Promise<void>;
  /**
   * For a store that tabs or processes share: runs `task` exclusively within `scope`. If the lock can be lost, pass the
   * task a signal that aborts when the lock is lost or when `signal` aborts.
   */
  exclusive?(task: (held?: AbortSignal) => Promise<void>, signal: AbortSignal, scope?: string): Promise<void>;
  /** For a shared store: the latest receipts, so that a client's reads include commands sent by other clients. */
  receipts?(): Promise<Receipt[]>;
  /** For a shared store: calls `listener` after another client's change, until the returned function is called. */
  watch?(listener: () => void): () => void;
}

const TABLE = "commands";
/**
 * The key of the receipts record, which shares a table with the commands. The record has no principal, so tabs running
 * release 0.3.0 skip it.
 */
const RECEIPTS = "receipts";
const MAX_RECEIPTS = 1000;

/** Keeps the queue in the IndexedDB database `name`, which all tabs of an origin share. */
export function indexedDbStore(name = "phalanx-queue"): QueueStore {
  if (typeof indexedDB === "undefined") throw new TypeError("IndexedDB is not available; pass the queue a `store` option");
  // Announces changes to other stores, in this tab and others. A channel does not receive its own messages.
  let channel: BroadcastChannel | undefined;
  let opening: Promise<IDBDatabase> | undefined;

  const open = (): Promise<IDBDatabase> =>
    new Promise((resolve, reject) => {
      const request = indexedDB.open(name, 1);
      request.addEventListener("upgradeneeded", () => {
        request.result.createObjectStore(TABLE, { autoIncrement: true }).createIndex("entryId", "entryId", { unique: true });
      });
      request.addEventListener("error", () => {
        opening = undefined;
        reject(request.error);
      });
      request.addEventListener("success", () => {
        const database = request.result;
        const forget = (): void => {
          database.close();
          opening = undefined;
        };
        database.addEventListener("close", forget);
        database.addEventListener("versionchange", forget);
        resolve(database);
      });
    });

  async function transact<T>(mode: IDBTransactionMode, work: (table: IDBObjectStore) => T): Promise<T> {
    const transaction = (await (opening ??= open())).transaction(TABLE, mode, { durability: "strict" });
    const result = work(transaction.objectStore(TABLE));
    await new Promise((resolve, reject) => {
      transaction.addEventListener("complete", resolve);
      transaction.addEventListener("abort", () => reject(transaction.error));
    });
    if (mode === "readwrite") (channel ??= new BroadcastChannel(name)).postMessage(null);
    return result;
  }

  const withPlace = (table: IDBObjectStore, entryId: string, action: (place: IDBValidKey) => void): void => {
    const request = table.index("entryId").getKey(entryId);
    request.addEventListener("success", () => request.result !== undefined && action(request.result));
  };

  return {
    load: async () => (await transact("readonly", (table) => table.getAll(IDBKeyRange.upperBound(Infinity)))).result as StoredCommand[],
    receipts: async () => ((await transact("readonly", (table) => table.get(RECEIPTS))).result ?? []) as Receipt[],
    append: (command) => transact("readwrite", (table) => void table.add(command)),
    update: (commands) =>
      transact("readwrite", (table) => {
        for (const command of commands) withPlace(table, command.entryId, (place) => table.put(command, place));
      }),
    remove: (entryIds, receipts = []) =>
      transact("readwrite", (table) => {
        for (const entryId of entryIds) withPlace(table, entryId, (place) => table.delete(place));
        const earlier = table.get(RECEIPTS);
        earlier.addEventListener("success", () => table.put([...(earlier.result ?? []), ...receipts].slice(-MAX_RECEIPTS), RECEIPTS));
      }),
    // Pages served over plain HTTP have no Web Locks. Two tabs may then send the same command, but its idempotency key
    // prevents a duplicate.
    exclusive: (task, signal, scope = "") => (navigator.locks ? withLock(`${name} ${scope}`, task, signal) : task()),
    watch(listener) {
      const listening = (channel ??= new BroadcastChannel(name));
      listening.addEventListener("message", listener);
      return () => listening.removeEventListener("message", listener);
    },
  };
}
