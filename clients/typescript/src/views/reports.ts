// Query and result types for groups, graph walks and CSV.

import { filtersOf } from "./filters.js";
import type { Page } from "../live/query.js";
import type { Choice, Fields, LinkFilters, Numbers, Row, Typed, ViewQuery } from "../types.js";
import type { Query } from "../url.js";

/** A row must match all filters, even several on one column. */
export type Where<Api, V extends string> = Filters<Api, V> | readonly Filters<Api, V>[];
type Filters<Api, V extends string> = Omit<ViewQuery<Api, V>, "sort" | "limit" | "cursor" | `page[${"offset" | "count" | "fields" | "with"}]`>;
type GroupFilters<Api, V extends string> = Filters<Api, V> & LinkFilters<Api, V>;

/** What to group by: a column, a linked view's column (`"customer.country"`), or a time bucket (`"paid_at:day"`). */
export type GroupKey<Api, V extends string> = Choice<Api, V, "group[by]">;
/** `"count"`, or `sum`, `avg`, `min`, `max` or `distinct` with a column, such as `"sum:cents"`. */
export type Measure<Api, V extends string> = Choice<Api, V, "group[select]"> | "count";
/** A condition on any measure, such as `"count:gte:22"` or `"sum:cents:lt:0"`. */
export type Having<Api, V extends string> = `${Measure<Api, V>}:${"eq" | "ne" | "gt" | "gte" | "lt" | "lte"}:${string}`;
type Column<Api, V extends string> = Choice<Api, V, "page[fields]">;

export interface GroupQuery<Api, V extends string, K extends string = GroupKey<Api, V>, M extends string = Measure<Api, V>> {
  where?: Where<Api, V> | GroupFilters<Api, V> | readonly GroupFilters<Api, V>[] | undefined;
  /** Up to three grouping columns. Omit for one total. */
  by?: readonly K[] | undefined;
  /** Default `["count"]`. */
  select?: readonly M[] | undefined;
  /** Keeps only the groups that meet all of these conditions. */
  having?: readonly Having<Api, V>[] | undefined;
  /** The buckets' time zone, such as `"Europe/Berlin"`. Default UTC. */
  zone?: string | undefined;
  /** The sort order, made of entries of `by` and `select`, such as `"-sum:cents,status"`. */
  sort?: string | undefined;
  /** Default `"all"`, which fails if the node cannot return every result. */
  limit?: number | "all" | undefined;
}

export interface WalkQuery<Api, V extends string> {
  where?: Where<Api, V> | undefined;
  /** Two column names. Each row is an edge from its value in the first column to its value in the second. */
  edge: readonly [Column<Api, V>, Column<Api, V>];
  from: string | number | bigint;
  /** 1 to 32. Default 1. */
  depth?: number | undefined;
  /** Default `"all"`, which fails if the node cannot return every result. */
  limit?: number | "all" | undefined;
}

/** A CSV export. It contains groups if `by` or `select` is given, and rows otherwise. */
export interface CsvQuery<Api, V extends string> extends Omit<GroupQuery<Api, V>, "limit"> {
  /** Only these columns of the rows. */
  fields?: readonly Column<Api, V>[] | undefined;
  /**
   * By default, values that a spreadsheet would run as formulas are escaped. `spreadsheet` also adds a byte order mark.
   * `exact` leaves all values unchanged.
   */
  form?: "spreadsheet" | "exact" | undefined;
}

type Cell<Api, V extends string, C> = C extends keyof Row<Api, V> ? Row<Api, V>[C] : LinkedCell<LinkFilters<Api, V>, C> | null;
/**
 * The type of a linked view's column, taken from the column's equality filter. A column without that filter is a list
 * of strings.
 */
type LinkedCell<F, C> = C extends keyof F ? NonNullable<F[C]> : string[];
/** The type of a group key. Grouping by a list column gives a group per item, and a `null` group for empty lists. */
type Item<T> = T extends readonly (infer I)[] ? I | null : T;
type ColumnOf<K> = K extends `${infer C}:${string}` ? C : K;
type Measured<M, Verb extends string> = M extends `${Verb}:${infer C}` ? C : never;
type Measures<Api, V extends string, M extends string> = {
  [Verb in ColumnOf<M>]: Verb extends "count"
    ? number
    : { [C in Measured<M, Verb>]: Verb extends "distinct" ? number : (Verb extends "sum" | "avg" ? Numbers<Api, number> : Cell<Api, V, C>) | null };
};

/** One group with its selected measures. A measure over no values is `null`, but a count is 0. */
export type Group<Api, V extends string, K extends string, M extends string> = Typed<
  Api,
  { by: { [C in ColumnOf<K>]: Item<Cell<Api, V, C>> } } & Measures<Api, V, M>,
  { by: Fields; count?: number; sum?: Fields; avg?: Fields; min?: Fields; max?: Fields; distinct?: Record<string, number> }
>;

export interface Groups<G> {
  groups: G[];
  /** Whether a numeric `limit` cut off further groups. The returned groups are always complete. */
  truncated: boolean;
  lag: Page<unknown>["lag"];
}

export interface Walk<R> {
  /** Each edge once, nearest first. Edges leaving `from` have `_depth` 1. */
  rows: (R & { _depth: number })[];
  /** Whether a numeric `limit` or the maximum `depth` of 32 cut off edges. */
  truncated: boolean;
  lag: Page<unknown>["lag"];
}

type Untyped<Q> = Omit<Q, "where"> & { where?: unknown };

/** @internal */
export function groupParameters({ where, by, select, having, zone, sort, limit = "all", ...rest }: Untyped<GroupQuery<unknown, string>>): Query {
  refuseUnknown(rest);
  return { ...filtersOf(where, { sort, limit }), ...grouping(by, select ?? ["count"], having, zone) };
}

/** @internal */
export function walkParameters({ where, edge, from, depth, limit = "all", ...rest }: Untyped<WalkQuery<unknown, string>>): Query {
  refuseUnknown(rest);
  return { ...filtersOf(where, { limit }), "walk[edge]": edge, "walk[from]": from, "walk[depth]": depth };
}

/** @internal */
export function csvParameters({ where, by, select, having, zone, sort, fields, ...rest }: Untyped<CsvQuery<unknown, string>>): Query {
  refuseUnknown(rest);
  return { ...filtersOf(where, { sort, "page[fields]": fields }), ...grouping(by, select, having, zone) };
}

type List = readonly string[] | undefined;

function grouping(by: List, select: List, having: List, zone: string | undefined): Query {
  return { "group[by]": by?.length ? by : undefined, "group[select]": select, "group[having]": having, "group[zone]": zone };
}

/** Throws on unknown properties. Otherwise a filter placed outside `where` would be silently ignored. */
function refuseUnknown(rest: object): void {
  const [name] = Object.keys(rest);
  if (name !== undefined) throw new TypeError(`unknown query property "${name}"; put filters inside "where"`);
}
