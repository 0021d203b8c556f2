// Who the user is, what they may do, and what this node offers. The node enforces permissions; the console uses them
// only to decide what to show.

import { call } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { identifier } from "../lib/values.js";
import { stringify } from "../lib/json.js";
import { href } from "./router.js";

/** @import { AggregateType, Schema, Variant } from "../lib/types.js" */
/**
 * @typedef {{principal: string | null, roles: string[], permissions: string[],
 *   claims?: Record<string, string[]>, unbound?: {permission: string}[]}} Caller
 */
/** @typedef {{name?: string, schema?: {items?: {enum?: string[]}}}} Parameter */
/** @typedef {{paths: Record<string, {get?: {parameters?: Parameter[]}}>, components: {schemas: Record<string, Schema>}}} OpenApi */

export const session = {
  node: document.documentElement.dataset.node ?? "",
  needsToken: document.documentElement.dataset.auth === "token",
  /** @type {Caller} */
  caller: { principal: null, roles: [], permissions: [] },
  /** @type {AggregateType[]} */
  types: [],
  /** @type {Variant[]} */
  transactions: [],
  /** Changes with each deployment, which may give the same events other states. */
  revision: 0,
  /** @type {OpenApi} */
  api: { paths: {}, components: { schemas: {} } },
};

/**
 * The types and `changedViews` as of the last fetch of the OpenAPI document. That document is too large to poll, so it
 * is refetched only when this value changes.
 */
let fingerprint = "";
/** Views whose columns no longer match the OpenAPI document. Polling `/v1/types` misses such changes. @type {Map<string, string>} */
const changedViews = new Map();

export async function load() {
  session.caller = await call("/v1/whoami?permissions=true");
  fingerprint = "";
  await refresh();
}

/**
 * Records a view in `changedViews` if the columns that it returned differ from the OpenAPI document's.
 * @param {string} view @param {string[]} columns
 */
export function recordColumns(view, columns) {
  const described = Object.keys(session.api.components.schemas[`${view}.Row`]?.properties ?? {});
  const found = columns.toSorted().join();
  if (found !== described.toSorted().join()) changedViews.set(view, found);
}

/** Reloads the types and OpenAPI document if a deployment may have changed them. Returns whether they changed. */
export async function refresh() {
  // A node without the role `gateway` refuses `/v1/types`; treat that as an empty list.
  /** @type {{types: AggregateType[], transactions?: Variant[], module_revision?: number}} */
  const { types, transactions = [], module_revision: revision = 0 } = await call("/v1/types").catch((error) => (error.problem?.role ? { types: [] } : Promise.reject(error)));
  session.revision = revision;
  const current = stringify([types, [...changedViews]]);
  if (current === fingerprint) return false;
  /** @type {OpenApi} */
  const api = await call("/openapi.json");
  const differs = stringify([api, types]) !== stringify([session.api, session.types]);
  Object.assign(session, { api, types, transactions });
  fingerprint = current;
  return differs;
}

/**
 * The user's permissions of one kind, each split into its `/`-separated parts. A condition after `?` is dropped,
 * because only the node checks conditions.
 * @param {string} kind
 */
function granted(kind) {
  const { permissions, unbound = [] } = session.caller;
  const usable = permissions.filter((grant) => !unbound.some(({ permission }) => permission === grant));
  return usable.flatMap((grant) => {
    if (grant === "*" || grant === kind) return [["*", "*", "*"]];
    if (!grant.startsWith(`${kind}:`)) return [];
    // A claim name may be a URL, so ignore separators inside braces.
    const [parts = ""] = grant.slice(kind.length + 1).split(/\?(?![^{]*\})/);
    return [parts.split(/\/(?![^{]*\})/)];
  });
}

/**
 * All expansions of a pattern's placeholders.
 * @param {string} pattern @returns {string[]}
 */
function expand(pattern) {
  const found = /\{(?:subject|claim:([^}]*))\}/.exec(pattern);
  if (!found) return [pattern];
  const { principal, claims = {} } = session.caller;
  const values = found[1] ? (claims[found[1]] ?? []) : [principal ?? ""];
  const rests = expand(pattern.slice(found.index + found[0].length));
  return values.flatMap((value) => rests.map((rest) => `${pattern.slice(0, found.index)}${value}${rest}`));
}

/** @param {string} part @param {string | null} value */
function covers(part, value) {
  if (value === null || part === "*") return true;
  if (value === "*") return false;
  return part.endsWith("*") ? expand(part.slice(0, -1)).some((prefix) => value.startsWith(prefix)) : expand(part).includes(value);
}

/**
 * Whether a permission is granted, as in `may("read", type, id)`. In `wanted`, null asks whether it is granted for at
 * least one value, and "*" whether it is granted for every value.
 * @param {string} kind @param {(string | null)[]} wanted
 */
export function may(kind, ...wanted) {
  return granted(kind).some((parts) => wanted.every((value, index) => covers(parts[index] ?? "*", value)));
}

/** Whether the user may list a type's aggregates. A permission for a single id is not enough. @param {string} type */
export function mayList(type) {
  return granted("history").some(([name = "", id = ""]) => covers(name, type) && (id.endsWith("*") || id.includes("{claim:")));
}

/** @param {string} type @param {string | null} id */
export function mayOpen(type, id) {
  return may("history", type, id) || may("read", type, id) || may("command", type, id, null) || may("erase", type, id);
}

/** Whether the user may search the past events of a type. @param {string | null} type As for `may`. */
export function maySearch(type) {
  return may("operate") && may("events", type, "*");
}

/** @param {string} name */
export function typeNamed(name) {
  return session.types.find((type) => type.name === name);
}

/** The views that the user may read, or operate. */
export function viewNames() {
  const names = Object.keys(session.api.paths).flatMap((path) => /^\/v1\/views\/([^/{]+)$/.exec(path)?.[1] ?? []);
  return names.filter((name) => may("operate") || may("view", name));
}

/**
 * An aggregate's display name. Hidden aggregates get a description instead, because their ids mean nothing to users.
 * @param {string} name `type/id`
 */
export function nameOf(name) {
  const [type, id = ""] = name.split("/");
  if (type === "_call") return `call ${id.replace(/\.[^.]*$/, "")}`;
  if (type === "_claim") return "a unique value";
  return type === "_schedule" ? "a schedule" : name;
}

/** A link to an aggregate, or its name if the user cannot open it. @param {string} name `type/id` @param {number} [at] */
export function aggregateLink(name, at, text = nameOf(name)) {
  const [type = "", id = ""] = name.split("/");
  if (!typeNamed(type) || !mayOpen(type, id)) return h("span", { class: "id", title: name }, identifier(text));
  return h("a", { class: "id", href: href(["aggregates", type, id], { at }) }, identifier(text));
}
