// Who the user is, what they may do, and what this node offers. The node enforces; this only decides what to show.

import { call } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { href } from "./router.js";

/** @import { AggregateType, Schema } from "../lib/types.js" */
/** @typedef {{principal: string | null, roles: string[], permissions: string[]}} Caller */
/** @typedef {{paths: Record<string, unknown>, components: {schemas: Record<string, Schema>}}} OpenApi */

export const session = {
  node: document.documentElement.dataset.node ?? "",
  needsToken: document.documentElement.dataset.auth === "token",
  /** @type {Caller} */
  caller: { principal: null, roles: [], permissions: [] },
  /** @type {AggregateType[]} */
  types: [],
  /** @type {OpenApi} */
  api: { paths: {}, components: { schemas: {} } },
};

export async function load() {
  session.caller = await call("/v1/whoami?permissions=true");
  /** @type {[OpenApi, {types: AggregateType[]}]} */
  const [api, { types }] = await Promise.all([
    call("/openapi.json"),
    // A node without the role `gateway` describes no types.
    call("/v1/types").catch((error) => (error.problem?.role ? { types: [] } : Promise.reject(error))),
  ]);
  Object.assign(session, { api, types });
}

/**
 * Whether a permission is granted, as in `may("read", type, id)`. A null part asks for any value, "*" for all.
 * @param {string} kind @param {(string | null)[]} wanted
 */
export function may(kind, ...wanted) {
  const { principal, permissions } = session.caller;
  return permissions.some((grant) => {
    if (grant === "*" || grant === kind) return true;
    if (!grant.startsWith(`${kind}:`)) return false;
    // The node applies a view's row filter.
    const parts = grant.slice(kind.length + 1).replace(/\?.*/, "").split("/");
    return wanted.every((value, index) => {
      const part = parts[index];
      return value === null || part === "*" || (part === "{subject}" ? value === principal && value !== "*" : part === value);
    });
  });
}

/** @param {string} type @param {string | null} id */
export function mayOpen(type, id) {
  return may("history", type, id) || may("read", type, id) || may("command", type, id, null);
}

/** Whether the node has a route. @param {string} template */
export function serves(template) {
  return template in session.api.paths;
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

/** A link to an aggregate, or its name if the user cannot open it. @param {string} name `type/id` @param {number} [at] */
export function aggregateLink(name, at, text = name) {
  const [type = "", id = ""] = name.split("/");
  if (!typeNamed(type) || !mayOpen(type, id)) return h("span", { class: "id" }, text);
  return h("a", { class: "id", href: href(["aggregates", type, id], { at }) }, text);
}
