// The hook for the offline queue. Components with the same principal and cluster share one queue, which stays open
// while any of them uses it.

import { useEffect, useMemo, useRef, useSyncExternalStore } from "react";
import type { Client } from "../client.js";
import { notify } from "../errors.js";
import type { Queue, QueueEntry, QueueOptions } from "../queue/queue.js";
import { startTimer } from "../time.js";
import { guardUnload } from "./unload.js";

/** Components that share a queue all use the `store` of the component that opened it. */
export type UseQueueOptions<Api> = Pick<QueueOptions<Api>, "cluster" | "store" | "onResult">;

export interface UseQueueResult<Api> extends Pick<Queue<Api>, "add" | "resolve"> {
  entries: readonly QueueEntry<Api>[];
}

interface Shared<Api> {
  queue: Queue<Api>;
  users: Set<Pick<QueueOptions<Api>, "onResult">>;
}

const queuesByClient = new WeakMap<object, Map<string, unknown>>();
const NO_ENTRIES: readonly never[] = [];

/** Returns the offline queue of `principal`. If that is `undefined`, `entries` is empty and `add` fails. */
export function useQueue<Api>(client: Client<Api>, principal: string | undefined, options: UseQueueOptions<Api> = {}): UseQueueResult<Api> {
  const { cluster } = options;
  const latest = useRef(options);
  useEffect(() => {
    latest.current = options;
  });

  const { subscribe, getSnapshot, add, resolve } = useMemo(() => {
    let subscribed: Queue<Api> | undefined;
    // Acquire the queue for each call, because this component may not be subscribed. A child's effect runs before the
    // subscription, and a handler may run after unmount.
    const withQueue = async <T>(action: (queue: Queue<Api>) => Promise<T>): Promise<T> => {
      if (principal === undefined) throw new TypeError("the queue is closed, because useQueue has no principal");
      const [queue, release] = acquire(client, { principal, cluster, store: latest.current.store });
      return guardUnload(action(queue)).finally(release);
    };
    return {
      subscribe(listener: () => void): () => void {
        if (principal === undefined) return () => {};
        const onResult: QueueOptions<Api>["onResult"] = (...outcome) => latest.current.onResult?.(...outcome);
        const [queue, release] = acquire(client, { principal, cluster, store: latest.current.store, onResult });
        const unsubscribe = (subscribed = queue).subscribe(listener);
        return () => {
          unsubscribe();
          release();
        };
      },
      getSnapshot: () => subscribed?.getSnapshot() ?? NO_ENTRIES,
      add: (...item: Parameters<Queue<Api>["add"]>) => withQueue((queue) => queue.add(...item)),
      resolve: (...resolution: Parameters<Queue<Api>["resolve"]>) => withQueue((queue) => queue.resolve(...resolution)),
    };
  }, [client, principal, cluster]);
  return { entries: useSyncExternalStore(subscribe, getSnapshot, () => NO_ENTRIES), add, resolve };
}

/** The shared queue, and the function that releases it. */
function acquire<Api>(client: Client<Api>, options: QueueOptions<Api>): [Queue<Api>, () => void] {
  const queues = (queuesByClient.get(client) ?? new Map()) as Map<string, Shared<Api>>;
  queuesByClient.set(client, queues);
  const name = JSON.stringify([options.principal, options.cluster]);
  const onResult: QueueOptions<Api>["onResult"] = (...outcome) => {
    for (const user of shared.users) notify(user.onResult, ...outcome);
  };
  const shared: Shared<Api> = queues.get(name) ?? { queue: client.queue({ ...options, onResult }), users: new Set() };
  queues.set(name, shared);
  shared.users.add(options);
  const release = (): void => {
    shared.users.delete(options);
    // Close later, because StrictMode or the next screen may reacquire the queue immediately.
    startTimer(0, () => {
      if (shared.users.size > 0 || queues.get(name) !== shared) return;
      queues.delete(name);
      void shared.queue.close();
    });
  };
  return [shared.queue, release];
}
