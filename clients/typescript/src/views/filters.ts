// Merges a view's filters with AND. A repeated name gets an `andN.` prefix. Without it, a node would read two `[in]`
// filters as their union.

import { hidesContent, kindOf } from "../json.js";
import type { Query } from "../url.js";

const PAGING = /^(sort|limit|cursor|page\[(offset|count|fields|with)\])$/;
const OF_REPORTS = /^(group\[(by|select|having|zone)\]|walk\[(edge|from|depth)\])$/;
const TAKES_SEVERAL = /\[(has|lacks|search|match)\]$/;

/** Each argument is a query, an array of them, or `undefined`. */
export function filtersOf(...queries: unknown[]): Query {
  const merged: Query = Object.create(null);
  for (const [given, value] of queries.flat().flatMap(entriesOf)) {
    const name = given.replace(/^(and\d+\.)+/, "");
    if (name === "after" || name === "wait") throw new TypeError("a query cannot contain `after` or `wait`; use the `after` and `viewWaitMs` options instead");
    if (value === undefined || (name === "cursor" && value === null)) continue;
    if (OF_REPORTS.test(name)) throw new TypeError(`${name} is not a filter; use group() or walk() instead`);
    if (!PAGING.test(name)) addFilter(merged, name, value);
    else if (name in merged) throw new TypeError(`${name} is given twice`);
    else merged[name] = value;
  }
  return merged;
}

/** Lists a query's entries. `Object.entries` alone would find none in a `Map`, and all rows would then match. */
function entriesOf(query: unknown): [string, Query[string]][] {
  if (query instanceof URLSearchParams || query instanceof Map) return [...query];
  if (hidesContent(query)) throw new TypeError(`a query must be a plain object, but got ${kindOf(query)}`);
  return Object.entries(query ?? {});
}

function addFilter(query: Query, name: string, value: Query[string]): void {
  if (!Array.isArray(value) || TAKES_SEVERAL.test(name)) return add(query, name, value);
  const column = /^(.*)\[(in|any)\]$/.exec(name)?.[1];
  if (column === undefined) {
    if (value.length !== 1) throw new TypeError(`the filter ${name} takes one value; to match any of several, use [in]`);
    add(query, name, value);
  } else if (value.length === 0) {
    // An empty list matches nothing, so send contradictory filters.
    add(query, `${column}[is]`, "null");
    add(query, `${column}[is]`, "notnull");
  } else {
    add(query, value.some((item) => typeof item === "string" && item.includes(",")) ? `${column}[any]` : name, value);
  }
}

function add(query: Query, name: string, value: Query[string]): void {
  let free = name;
  for (let number = 1; free in query; number++) free = `and${number}.${name}`;
  query[free] = value;
}
