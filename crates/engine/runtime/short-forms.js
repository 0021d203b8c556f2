// Rewrites the short forms of `api: 3` as long ones, in a copy of the definition. Whatever is malformed passes through,
// for `manifest.js` to name.

import { isBare, objectSchema } from "./bare-fields.js";
import { derivedColumns } from "./columns.js";
import { importsOf } from "./contracts.js";
import { ContractError, isPlain, text } from "./json.js";
import { droppingUndeclared, isStandard, validate } from "./schema.js";

/** @typedef {import("./mistakes.js").Mistakes} Mistakes */
/** @typedef {(value: any, path: string) => unknown} Mapper */

const DEFAULT_KEY = "id";

/**
 * @param {Record<string, any>} definition
 * @param {Mistakes} mistakes
 * @returns {Record<string, any>}
 */
export function expand(definition, mistakes) {
  const module = mapSchemas(definition, (schema, path, role) => {
    if (isBare(schema)) return objectSchema(schema, path);
    const isPlainBody = role === "body" && isPlain(schema) && !isStandard(schema);
    return isPlainBody ? (mistakes.attempt(() => droppingUndeclared(schema, path)) ?? schema) : schema;
  });
  /** @type {Mapper} */
  const withCodes = mapKeys({ rejections: (it, path) => (Array.isArray(it) ? mistakes.attempt(() => withoutFields(it, path)) : it) });
  /** @type {Mapper} */
  const withInitial = (it, path) => {
    if (!isPlain(it) || it.state === undefined || it.initial !== undefined) return it;
    return { ...it, initial: mistakes.attempt(() => initialOf(it.state, `${path}.state`)) };
  };
  const typed = mapKeys({
    aggregates: mapEach((it, path) => withInitial(withCodes(it, path), path)),
    transactions: mapEach(withCodes),
    imports: (it) => mistakes.attempt(() => importsOf(it)),
  })(module, "");
  return mapKeys({ views: mapEach((it, path) => withColumns(it, path, typed, mistakes)) })(typed, "");
}

/**
 * Returns a copy of the definition in which `map` has replaced each schema.
 * @param {Record<string, any>} definition
 * @param {(schema: unknown, path: string, role: "body" | "event" | "other") => unknown} map
 */
export function mapSchemas(definition, map) {
  /** @type {Mapper} */
  const body = (it, path) => map(it, path, "body");
  /** @type {Mapper} */
  const event = (it, path) => map(it, path, "event");
  /** @type {Mapper} */
  const data = (it, path) => map(it, path, "other");
  const aggregate = mapKeys({
    state: data,
    rejections: mapEach(data),
    commands: mapEach(mapKeys({ schema: body })),
    events: mapEach(mapKeys({ schema: event })),
    presented: data,
  });
  return mapKeys({
    aggregates: mapEach(aggregate),
    transactions: mapEach(mapKeys({ schema: body, rejections: mapEach(data) })),
    publications: mapEach(mapKeys({ events: mapEach(event) })),
    calls: mapEach(mapKeys({ schema: body })),
  })(definition, "");
}

/**
 * Maps those of an object's keys that have a mapper.
 * @param {Record<string, Mapper>} mappers
 * @returns {(value: any, path: string) => any}
 */
export function mapKeys(mappers) {
  return (value, path) => {
    if (!isPlain(value)) return value;
    const copy = { ...value };
    for (const [key, map] of Object.entries(mappers)) if (key in value) copy[key] = map(value[key], path ? `${path}.${key}` : key);
    return copy;
  };
}

/**
 * Maps all entries of a collection.
 * @param {Mapper} map
 * @returns {Mapper}
 */
export function mapEach(map) {
  return (value, path) => (isPlain(value) ? Object.fromEntries(Object.entries(value).map(([name, it]) => [name, map(it, `${path}.${name}`)])) : value);
}

/**
 * The type that a view names in `from`, if this module defines it. An imported state counts as one type for each form.
 * @param {Record<string, any>} module
 * @param {Record<string, any>} view
 * @returns {Record<string, any>[]}
 */
export function sourcesOf({ aggregates, imports = [] }, { from }) {
  if (isPlain(aggregates) && isPlain(aggregates[from]) && Object.hasOwn(aggregates, from)) return [aggregates[from]];
  const imported = /** @type {import("./contracts.js").Item[]} */ (imports).find((it) => it.kind === "state" && it.subject === from);
  return imported?.forms?.map(({ schema }) => ({ state: schema })) ?? [];
}

/**
 * @param {unknown[]} codes
 * @param {string} path
 */
function withoutFields(codes, path) {
  return Object.fromEntries(codes.map((code) => [text(code, `a code in ${path}`), undefined]));
}

/**
 * What a state's schema makes of `{}`.
 * @param {any} schema
 * @param {string} path
 * @returns {unknown}
 */
function initialOf(schema, path) {
  /** @type {(names: unknown[]) => ContractError} */
  const noDefault = (names) => new ContractError(names.map((name) => `${path} has no default for \`${name}\`; give it one, or declare \`initial\``).join("\n"));
  if (isStandard(schema)) {
    const result = validate(schema, {});
    if (!result.invalid) return result.value;
    /** @type {any[]} */
    const issues = schema["~standard"].validate({}).issues;
    const names = issues.map((it) => it.path?.[0]?.key ?? it.path?.[0]).filter((it) => it !== undefined);
    throw names.length > 0 ? noDefault(names) : new ContractError(`${path} refuses {}, so declare \`initial\`: ${result.invalid.detail}`);
  }
  const initial = isPlain(schema?.default) ? { ...schema.default } : {};
  for (const [name, field] of Object.entries(schema?.properties ?? {})) if (field?.default !== undefined) initial[name] ??= field.default;
  const missing = Array.isArray(schema?.required) ? schema.required.filter((/** @type {string} */ name) => !Object.hasOwn(initial, name)) : [];
  if (missing.length > 0) throw noDefault(missing);
  return initial;
}

/**
 * @param {unknown} view
 * @param {string} path
 * @param {Record<string, any>} module
 * @param {Mistakes} mistakes
 */
function withColumns(view, path, module, mistakes) {
  if (!isPlain(view) || typeof view.from !== "string") return view;
  const { key = DEFAULT_KEY, columns } = view;
  if (columns === undefined || Array.isArray(columns)) {
    const derived = mistakes.attempt(() => derivedColumns({ ...view, key }, path, sourcesOf(module, view)[0]));
    return { ...view, key, columns: { [key]: "text", ...derived } };
  }
  const lacksKey = view.key === undefined && isPlain(columns) && !Object.hasOwn(columns, key);
  return { ...view, key, columns: lacksKey ? { [key]: "text", ...columns } : columns };
}
