// Hooks for live queries. A query connects only when React subscribes, so rendering sends no requests,
// even on a server.

import { useMemo, useState, useSyncExternalStore } from "react";
import type { Client } from "../client.js";
import type { LiveGroupsSnapshot, LiveSnapshot, Page } from "../live/query.js";
import type { Group, GroupKey, GroupQuery, Measure } from "../views/reports.js";
import type { Command, Row, ViewName, ViewQuery } from "../types.js";
import { type Overlaid, Overlay, applyCommands } from "./overlay.js";

export interface UseLiveGroupsOptions {
  /** If false, there is no query, and the status is `loading`. */
  enabled?: boolean | undefined;
}

export interface UseLiveOptions<Api, R> extends UseLiveGroupsOptions {
  /** Applies one of this client's commands to rows that do not include it yet. Must not mutate rows. */
  optimistic?: ((rows: R[], command: Command<Api>) => R[]) | undefined;
  /** The view's key column, which matches optimistic rows to real ones. Default `id`. */
  key?: (keyof R & string) | undefined;
  /**
   * A prefetched page to show until the first live result arrives. It is ignored if the query or the user has changed.
   */
  initial?: Page<R> | undefined;
}

/**
 * The error of a live query in a hook. It can be typed as `Error` because hooks take no abort signal, whose reason
 * could be any value. `code` is set for a `PhalanxError`.
 */
type LiveError = Error & { code?: string };

export interface UseLiveGroupsResult<G> extends LiveGroupsSnapshot<G> {
  error?: LiveError;
}

export interface UseLiveResult<R> extends LiveSnapshot<R> {
  error?: LiveError;
  /** Whether `optimistic` has added or replaced this row. */
  isOptimistic(row: R): boolean;
}

const LOADING = { status: "loading" } as const;
const NO_ROWS: Overlaid<never> = { live: LOADING, commands: [] };
const subscribeToNothing = () => (): void => {};

/** One page of a view's rows, kept current. The arguments are compared by value. */
export function useLive<Api, V extends ViewName<Api>>(
  client: Client<Api>,
  view: V,
  query?: ViewQuery<Api, V> | readonly ViewQuery<Api, V>[],
  options: UseLiveOptions<Api, Row<Api, V>> = {},
): UseLiveResult<Row<Api, V>> {
  type R = Row<Api, V>;
  const { enabled = true, optimistic, key = "id" as keyof R } = options;
  const wanted = enabled ? client.view(view).live(query) : undefined;
  const isOptimistic = optimistic !== undefined;
  const overlay = useMemo(() => wanted && new Overlay(client.transport, wanted, isOptimistic), [client, wanted?.key, isOptimistic]);
  const { live, commands } = useStore<Overlaid<R>>(overlay, NO_ROWS);

  const [first] = useState({ client, key: wanted?.key });
  const isFirst = first.client === client && first.key === wanted?.key && client.transport.credentials.user === 0;
  const initial = isFirst && !live.rows && !overlay?.wasDenied && live.status !== "failed" ? options.initial : undefined;
  const real = live.rows ?? initial?.rows;
  // `optimistic` is left out of the dependencies. An inline function is new on every render, which would recreate the
  // rows and rerun all effects that use them.
  const rows = useMemo(() => (real && optimistic ? applyCommands(real, commands, optimistic, key) : real), [real, commands, key]);
  return useMemo(() => {
    const stored = new Set(real);
    return { ...initial, ...live, ...(rows && { rows }), isOptimistic: (row: R) => !stored.has(row) } as UseLiveResult<R>;
  }, [initial, live, real, rows]);
}

/** A view's groups, kept current. The arguments are compared by value. */
export function useLiveGroups<Api, V extends ViewName<Api>, K extends GroupKey<Api, V> = never, M extends Measure<Api, V> = "count">(
  client: Client<Api>,
  view: V,
  query: GroupQuery<Api, V, K, M> = {},
  { enabled = true }: UseLiveGroupsOptions = {},
): UseLiveGroupsResult<Group<Api, V, K, M>> {
  const wanted = enabled ? client.view(view).liveGroups(query) : undefined;
  const live = useMemo(() => wanted, [client, wanted?.key]);
  return useStore<LiveGroupsSnapshot<Group<Api, V, K, M>>>(live, LOADING) as UseLiveGroupsResult<Group<Api, V, K, M>>;
}

/** Returns the store's snapshot. Returns `empty` if there is no store, during server rendering, and during hydration. */
function useStore<S>(store: { subscribe(listener: () => void): () => void; getSnapshot(): S } | undefined, empty: S): S {
  const getEmpty = (): S => empty;
  return useSyncExternalStore(store?.subscribe ?? subscribeToNothing, store?.getSnapshot ?? getEmpty, getEmpty);
}
