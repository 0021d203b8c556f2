// Checks the form of a module's default export, and describes it as JSON: its manifest.

import { describeBoundary } from "./contracts.js";
import { checkReferences } from "./declared.js";
import { ContractError, fields, isPlain, kindOf, seal, text } from "./json.js";
import { Mistakes, gather } from "./mistakes.js";
import { describeFields, jsonSchemaOf } from "./schema.js";
import { RUNTIME } from "./version.js";

/** @typedef {{pattern: RegExp, rule: string}} NameForm */

const TYPE = { pattern: /^[a-z0-9][a-z0-9_]{0,63}$/, rule: "1 to 64 of a-z, 0-9 and _, not starting with _" };
const SQL = { pattern: /^[a-z][a-z0-9_]{0,47}$/, rule: "a letter, then up to 47 of a-z, 0-9 and _" };
const COLUMN = { pattern: /^[A-Za-z][A-Za-z0-9_]{0,47}$/, rule: "a letter, then up to 47 of A-Z, a-z, 0-9 and _" };
const VARIANT = { pattern: /^[A-Za-z][A-Za-z0-9_-]{0,63}$/, rule: "a letter, then up to 63 of A-Z, a-z, 0-9, _ and -" };
const TRANSACTION = { pattern: /^[A-Za-z][A-Za-z0-9_]{0,63}$/, rule: "a letter, then up to 63 of A-Z, a-z, 0-9 and _" };
const CALL = { pattern: /^[a-z0-9][a-z0-9_-]{0,63}$/, rule: "1 to 64 of a-z, 0-9, _ and -, starting with a letter or digit" };
const PUBLIC_EVENT = { pattern: /^[A-Za-z0-9][A-Za-z0-9._-]{0,127}$/, rule: "up to 128 of A-Z, a-z, 0-9, ., _ and -" };
const COLUMN_TYPES = ["text", "integer", "boolean", "time", "float", "list", "json"];
/** The highest version that a module may declare. Higher numbers are reserved for marking special log records. */
const MAX_VERSION = 60_000;

/**
 * @param {unknown} definition
 * @returns {Record<string, any>}
 */
export function describe(definition) {
  if (definition === undefined) throw new ContractError("the module needs `export default {api: 1, ...}`");
  const isStored = RUNTIME < 2 || !isPlain(definition) || definition.api !== 3;
  if (!isStored && "accepts" in definition) {
    throw new ContractError("`accepts` is replaced by `imports`: import the events from the contract that `phalanx modules contract NAME --next FILE` prints");
  }
  const groups = ["aggregates", "views", "publications", "calls", "inboxes", "transactions"];
  const boundary = ["claims", "exports", "imports", ...(isStored ? ["accepts"] : [])];
  const module = fields(definition, "the default export", ["api", "description", ...groups, ...boundary]);
  const { api } = module;
  if (![1, 2, 3].includes(api)) throw new ContractError("the default export needs `api: 3`, `api: 2` or `api: 1`, the versions that this release runs");
  const { aggregates, inboxes, transactions, views, publications, calls, accepts } = gather({
    aggregates: () => each(module.aggregates, "aggregates", TYPE, (it, path) => aggregate(it, path, api)),
    inboxes: () => each(module.inboxes, "inboxes", TYPE, inbox),
    transactions: () => each(module.transactions, "transactions", TRANSACTION, transaction),
    views: () => each(module.views, "views", SQL, (it, path) => view(it, path, api >= 3 ? COLUMN : SQL)),
    publications: () => each(module.publications, "publications", TYPE, publication),
    calls: () => each(module.calls, "calls", CALL, call),
    accepts: () => each(module.accepts, "accepts", TYPE, acceptedType),
  });
  const mistakes = new Mistakes();
  for (const type of aggregates) {
    type.views = views.filter((it) => it.sources.some((/** @type {any} */ source) => source.name === type.name)).map((it) => it.name);
    if (api > 1 && type.isErasable) for (const it of views) mistakes.attempt(() => checkErasure(it, type.name));
  }
  mistakes.throwIfAny();
  const readsMeta = aggregates.some((type) => type.events.some((/** @type {any} */ it) => it.readsMeta));
  return {
    // `format` must be the first key. The shard's log reads only the start of the manifest's JSON to find out which
    // releases can read the manifest.
    ...((views.some((it) => it.isScoped || it.store) || readsMeta || publications.some((it) => it.previousSequence)) && { format: 4 }),
    ...(views.some((it) => it.links || it.tables || "keepsErased" in it) && { format: 4 }),
    ...(api > 1 && { format: 4, api }),
    ...(inboxes.length > 0 && { format: 4, inboxes }),
    ...(transactions.length > 0 && { format: 4, transactions }),
    ...(calls.length > 0 && { format: 4, calls }),
    ...(aggregates.some((it) => it.presented || it.unique) && { format: 5 }),
    ...((api >= 3 || inboxes.some((it) => it.hasDecode)) && { format: 6 }),
    description: description(module, "the default export"),
    aggregates,
    views,
    publications,
    ...describeBoundary(module, { aggregates, views, transactions, calls }),
    ...(isStored && { accepts }),
  };
}

/**
 * @param {unknown} events
 * @param {string} path
 */
function acceptedType(events, path) {
  return { events: each(events, path, VARIANT, (accepted, at) => ({ version: version(accepted, at) })) };
}

/**
 * Describes the entries of a collection, which is empty if it is omitted.
 * @param {unknown} collection
 * @param {string} path
 * @param {NameForm} form
 * @param {(value: any, path: string) => Record<string, any>} describeOne
 * @returns {Record<string, any>[]}
 */
function each(collection, path, form, describeOne) {
  if (collection === undefined) return [];
  if (!isPlain(collection)) throw new ContractError(`${path} must be an object, but is ${kindOf(collection)}`);
  const mistakes = new Mistakes();
  const described = Object.entries(collection).map(([name, value]) => {
    if (!form.pattern.test(name)) mistakes.add(`${path} has the invalid name \`${name}\`: use ${form.rule}${nameToUse(name, form)}`);
    return { name, ...mistakes.attempt(() => describeOne(value, `${path}.${name}`)) };
  });
  mistakes.throwIfAny();
  return described;
}

/**
 * Proposes the name in snake case, if that is valid.
 * @param {string} name
 * @param {NameForm} form
 */
function nameToUse(name, form) {
  const proposed = name.replace(/([a-z0-9])([A-Z])/g, "$1_$2").toLowerCase();
  return form.pattern.test(proposed) ? `, such as \`${proposed}\`` : "";
}

/**
 * @param {unknown} value
 * @param {string} path
 * @param {number} api
 */
function aggregate(value, path, api) {
  const keys = ["description", "initial", "state", "stateVersion", "justifications", "rejections", "commands", "events", "erase", "present", "presented", "unique"];
  const it = fields(value, path, keys);
  // The same function gives fewer values under `api: 3`, so it must count as changed.
  const uniqueRules = api >= 3 ? "api3" : "";
  const { unique, shown, ...parts } = gather({
    description: () => description(it, path),
    initial: () => JSON.stringify(seal(it.initial === undefined ? {} : it.initial, `${path}.initial`)),
    state: () => (it.state === undefined ? {} : jsonSchemaOf(it.state, "output", `${path}.state`)),
    stateVersion: () => version(it.stateVersion, `${path}.stateVersion`),
    justifications: () => each(it.justifications, `${path}.justifications`, VARIANT, justification),
    rejections: () => rejections(it.rejections, `${path}.rejections`),
    commands: () => each(it.commands, `${path}.commands`, VARIANT, command),
    events: () => each(it.events, `${path}.events`, VARIANT, (one, at) => event(one, at, Object.keys(it.events))),
    isErasable: () => it.erase !== undefined && Boolean(callable(it.erase, `${path}.erase`)),
    unique: () => each(it.unique, `${path}.unique`, VARIANT, (values, at) => ({ codeHash: hash(uniqueRules + String(callable(values, at))) })),
    // Use `in`, so that `present: undefined` (from a mistyped name) is an error. Treating it as omitted would show
    // clients the aggregate's full state.
    shown: () => ("present" in it || it.presented !== undefined) && presented(it, path),
  });
  return { ...parts, ...(unique.length > 0 && { unique }), ...(shown && { presented: shown }) };
}

/**
 * @param {Record<string, any>} it An aggregate.
 * @param {string} path
 */
function presented(it, path) {
  callable(it.present, `${path}.present`);
  const schema = jsonSchemaOf(it.presented ?? {}, "output", `${path}.presented`);
  const isStandard = Boolean(it.presented?.["~standard"]);
  if (!isStandard) checkReferences(schema, `${path}.presented`);
  return { name: "presented", description: "", schema, isStandard };
}

/**
 * @param {unknown} value
 * @param {string} path
 */
function justification(value, path) {
  const it = isPlain(value) ? fields(value, path, ["description", "perSecond"]) : { perSecond: value };
  if (!Number.isInteger(it.perSecond) || it.perSecond < 0 || it.perSecond > 1e9) {
    throw new ContractError(`${path} must be a whole number of reads per second, up to 1e9`);
  }
  if (path.endsWith(".after-write")) throw new ContractError(`${path} is built in`);
  return { description: description(it, path), perSecond: it.perSecond };
}

/**
 * @param {unknown} value
 * @param {string} path
 */
function rejections(value, path) {
  if (Array.isArray(value)) throw new ContractError(`${path} must be an object, but is an array, which needs \`api: 3\``);
  return each(value, path, VARIANT, bareSchema);
}

/**
 * @param {unknown} schema
 * @param {string} path
 */
function bareSchema(schema, path) {
  const described = describeFields(schema, "output", path);
  return { description: description(described.schema, path), ...described };
}

/**
 * @param {unknown} value
 * @param {string} path
 */
function command(value, path) {
  const it = fields(value, path, ["description", "schema", "internal", "decide"]);
  callable(it.decide, `${path}.decide`);
  return {
    description: description(it, path),
    ...describeFields(it.schema, "input", `${path}.schema`),
    isInternal: flag(it.internal, `${path}.internal`),
  };
}

/**
 * @param {unknown} value
 * @param {string} path
 */
function inbox(value, path) {
  const it = fields(value, path, ["description", "decode", "id", "map"]);
  if (it.decode !== undefined) callable(it.decode, `${path}.decode`);
  if (it.id !== undefined) callable(it.id, `${path}.id`);
  callable(it.map, `${path}.map`);
  return {
    description: description(it, path),
    isPlain: it.id !== undefined,
    ...(it.decode !== undefined && { hasDecode: true }),
    ...(it.id !== undefined && { idHash: hash(String(it.id)) }),
    targets: targetsIn(String(it.map)),
  };
}

/**
 * The expressions with which a function's source names the targets of its commands. It does not show those of its helpers.
 * @param {string} code
 */
function targetsIn(code) {
  const found = code.replace(/\s+/g, "").matchAll(/[{,](transaction:[^,}]+)|[{,](send:[^,}]+)(?:[^{]*?,(id(?::[^,]+?)?)(?=,|\}[\])]))?/g);
  return Array.from(found, ([, named, send, id]) => (named ?? `${send}, ${id ?? "id"}`).replaceAll("'", '"').toWellFormed());
}

/**
 * @param {unknown} value
 * @param {string} path
 */
function transaction(value, path) {
  const it = fields(value, path, ["description", "schema", "rejections", "participants", "decide"]);
  callable(it.participants, `${path}.participants`);
  callable(it.decide, `${path}.decide`);
  return {
    description: description(it, path),
    ...describeFields(it.schema, "input", `${path}.schema`),
    rejections: rejections(it.rejections, `${path}.rejections`),
  };
}

/**
 * @param {unknown} value
 * @param {string} path
 */
function call(value, path) {
  const it = fields(value, path, ["description", "endpoint", "schema", "request", "response"]);
  for (const hook of ["request", "response"]) callable(it[hook], `${path}.${hook}`);
  if (!CALL.pattern.test(text(it.endpoint, `${path}.endpoint`))) {
    throw new ContractError(`${path}.endpoint must be the NAME of an [endpoints.NAME] in the node's settings: ${CALL.rule}`);
  }
  return { description: description(it, path), endpoint: it.endpoint, ...describeFields(it.schema, "input", `${path}.schema`) };
}

/**
 * @param {unknown} value
 * @param {string} path
 * @param {string[]} all The names of its type's events.
 */
function event(value, path, all) {
  const isRetired = isPlain(value) && value.replace !== undefined;
  const hooks = isRetired ? ["replace"] : ["evolve", "effects", "reconsider"];
  const it = fields(value, path, ["description", "schema", "version", "upcast", ...hooks]);
  for (const hook of hooks) {
    if (hook === hooks[0] || it[hook] !== undefined) callable(it[hook], `${path}.${hook}`);
  }
  const current = version(it.version, `${path}.version`);
  if (current === 1 && it.upcast !== undefined) throw new ContractError(`${path} has an \`upcast\`, so it needs a \`version\` above 1`);
  const steps = Array.from({ length: current - 1 }, (_, index) => String(index + 1));
  const upcast = fields(it.upcast ?? {}, `${path}.upcast`, steps);
  for (const step of steps) callable(upcast[step], `${path}.upcast[${step}], which turns version ${step} into the next,`);
  const upcasters = [...Object.values(upcast), ...(isRetired ? [it.replace] : [])];
  return {
    description: description(it, path),
    ...describeFields(it.schema, "output", `${path}.schema`),
    version: current,
    isRetired,
    ...(isRetired && { replacedBy: all.filter((name) => String(it.replace).split(/["'`]/).includes(name)) }),
    codeHash: hash([it.evolve, it.replace, ...Object.values(upcast)].join()),
    upcastHash: hash(upcasters.join()),
    ...(upcasters.some((upcaster) => upcaster.length > 1) && { readsMeta: true }),
  };
}

/**
 * @param {unknown} value
 * @param {string} path
 * @param {NameForm} columnForm
 */
function view(value, path, columnForm) {
  const keys = ["description", "version", "key", "columns", "indexes", "from", "row", "scope", "onDemand", "store", "on", "onErased"];
  const it = fields(value, path, [...keys, "keepsErased", "links", "tables"]);
  const indexes = it.indexes ?? [];
  if (!Array.isArray(indexes) || !indexes.every(Array.isArray)) {
    throw new ContractError(`${path}.indexes must be an array of arrays of column names, such as [["guest"]]`);
  }
  if (it.store !== undefined && !SQL.pattern.test(text(it.store, `${path}.store`))) throw new ContractError(`${path}.store must be ${SQL.rule}`);
  const read = it.from === undefined ? reader(it, path) : stateReader(it, path);
  return {
    ...read,
    ...scope(it, path, read.sources.length),
    ...(it.store !== undefined && { store: it.store }),
    key: text(it.key, `${path}.key`),
    columns: columns(it.columns, `${path}.columns`, columnForm),
    indexes: indexes.map((index) => index.map((name) => text(name, `a column in ${path}.indexes`))),
    ...(it.keepsErased !== undefined && { keepsErased: flag(it.keepsErased, `${path}.keepsErased`) }),
    ...(it.links !== undefined && { links: each(it.links, `${path}.links`, SQL, link) }),
    ...(it.tables !== undefined && { tables: each(it.tables, `${path}.tables`, SQL, (table, at) => privateTable(table, at, columnForm)) }),
  };
}

/**
 * @param {unknown} value
 * @param {string} path
 */
function link(value, path) {
  const it = fields(value, path, ["column", "view"]);
  return { column: text(it.column, `${path}.column`), view: text(it.view, `${path}.view`) };
}

/**
 * @param {unknown} value
 * @param {string} path
 * @param {NameForm} columnForm
 */
function privateTable(value, path, columnForm) {
  const it = fields(value, path, ["key", "columns"]);
  return { key: text(it.key, `${path}.key`), columns: columns(it.columns, `${path}.columns`, columnForm) };
}

/**
 * @param {unknown} value
 * @param {string} path
 * @param {NameForm} form
 */
function columns(value, path, form) {
  const described = each(value, path, form, column);
  /** @type {Map<string, string>} */
  const byLowerCase = new Map();
  for (const { name } of described) {
    const other = byLowerCase.get(name.toLowerCase());
    if (other !== undefined) throw new ContractError(`${path} has \`${other}\` and \`${name}\`, which differ only in case`);
    byLowerCase.set(name.toLowerCase(), name);
  }
  return described;
}

/**
 * Throws if a view reads an erasable type without saying what happens to an erased aggregate's rows. Deployment runs
 * the same check for types outside this module.
 * @param {Record<string, any>} it A view in the manifest.
 * @param {string} type An erasable aggregate type.
 */
export function checkErasure(it, type) {
  if (it.isScoped || it.keepsErased || !it.sources.some((/** @type {any} */ source) => source.name === type && !source.handlesErasure)) return;
  throw new ContractError(
    `the view \`${it.name}\` would keep the rows of an erased \`${type}\` aggregate until the next purge; ` +
      `give the view \`scope: "aggregate"\`, \`onErased.${type}\` or \`keepsErased: true\``,
  );
}

/**
 * Like `reader`, but for a view that uses `from` to derive its rows from aggregates' states.
 * @param {Record<string, any>} it
 * @param {string} path
 */
function stateReader(it, path) {
  const name = text(it.from, `${path}.from`);
  if (!TYPE.pattern.test(name)) throw new ContractError(`${path}.from must be the name of an aggregate type`);
  if (it.on !== undefined) throw new ContractError(`${path} uses \`from\` to derive its rows from states, so it cannot have \`on\`; use \`row\` to map a state to its row`);
  return {
    description: description(it, path),
    version: version(it.version, `${path}.version`),
    sources: [{ name, events: [], handlesErasure: false }],
    codeHash: hash(it.row === undefined ? "" : String(callable(it.row, `${path}.row`))),
  };
}

/**
 * The manifest fields of a scoped view; empty for other views.
 * @param {Record<string, any>} it
 * @param {string} path
 * @param {number} sources
 */
function scope(it, path, sources) {
  const [isOfState, isOnDemand] = [it.from !== undefined, flag(it.onDemand, `${path}.onDemand`)];
  if (it.row !== undefined && !isOfState) throw new ContractError(`${path}.row needs \`from\`, which names the aggregate type whose state is passed to \`row\``);
  if (it.scope === undefined && !isOfState && !isOnDemand) return {};
  if (it.scope !== undefined && it.scope !== "aggregate") throw new ContractError(`${path}.scope must be "aggregate"`);
  if (it.onErased !== undefined) throw new ContractError(`the rows of ${path} are deleted with their aggregate, so remove \`onErased\``);
  if (it.keepsErased) throw new ContractError(`the rows of ${path} are deleted with their aggregate, so remove \`keepsErased\``);
  if (isOfState && it.tables !== undefined) throw new ContractError(`${path} uses \`from\` to derive its rows from states, so it cannot have \`tables\``);
  if (isOnDemand && it.links !== undefined) throw new ContractError(`${path} cannot have \`links\`: links apply only when rows are listed, and an \`onDemand\` view cannot be listed`);
  if (sources > 1) throw new ContractError(`each row of ${path} belongs to one aggregate, so \`on\` must name only one type`);
  return { isScoped: true, isOnDemand, isOfState, hasRow: it.row !== undefined };
}

/**
 * @param {unknown} value
 * @param {string} path
 */
function column(value, path) {
  const it = typeof value === "string" ? { type: value } : fields(value, path, ["description", "type", "nullable", "hidden", "searchable"]);
  if (!COLUMN_TYPES.includes(it.type)) throw new ContractError(`the type of ${path} must be one of ${COLUMN_TYPES.join(", ")}`);
  return {
    type: it.type,
    isNullable: flag(it.nullable, `${path}.nullable`),
    isHidden: flag(it.hidden, `${path}.hidden`),
    isSearchable: flag(it.searchable, `${path}.searchable`),
  };
}

/**
 * @param {unknown} value
 * @param {string} path
 */
function publication(value, path) {
  const it = fields(value, path, ["description", "version", "events", "withState", "previousSequence", "on", "onErased"]);
  return {
    ...reader(it, path),
    events: each(it.events, `${path}.events`, PUBLIC_EVENT, bareSchema),
    withState: flag(it.withState, `${path}.withState`),
    ...(flag(it.previousSequence, `${path}.previousSequence`) && { previousSequence: true }),
  };
}

/**
 * Describes the fields that views and publications share, mainly their `on` and `onErased` handlers.
 * @param {Record<string, any>} it
 * @param {string} path
 */
function reader(it, path) {
  let code = "";
  /** @type {(value: unknown, at: string) => {}} */
  const handler = (value, at) => {
    code += `${at}=${callable(value, at)};`;
    return {};
  };
  const on = each(it.on, `${path}.on`, TYPE, (events, at) => ({ events: each(events, at, VARIANT, handler).map(({ name }) => name) }));
  const erased = each(it.onErased, `${path}.onErased`, TYPE, handler).map(({ name }) => name);
  const names = [...new Set([...on.map(({ name }) => name), ...erased])];
  if (names.length === 0) throw new ContractError(`${path} has no handler in \`on\``);
  const sources = names.map((name) => ({
    name,
    events: on.find((source) => source.name === name)?.events ?? [],
    handlesErasure: erased.includes(name),
  }));
  return { description: description(it, path), version: version(it.version, `${path}.version`), sources, codeHash: hash(code) };
}

/**
 * FNV-1a of source text without its white space.
 * @param {string} code
 */
function hash(code) {
  let result = 0x811c9dc5;
  for (const character of code.replace(/\s+/g, "")) result = Math.imul(result ^ character.charCodeAt(0), 0x01000193);
  return result >>> 0;
}

/**
 * @param {Record<string, unknown>} owner
 * @param {string} path
 */
function description(owner, path) {
  return text(owner.description ?? "", `the description of ${path}`);
}

/**
 * @param {any} value
 * @param {string} path
 * @returns {number}
 */
function version(value = 1, path) {
  if (Number.isInteger(value) && value >= 1 && value <= MAX_VERSION) return value;
  throw new ContractError(`${path} must be a whole number from 1 to ${MAX_VERSION}`);
}

/**
 * @param {unknown} value
 * @param {string} path
 */
function flag(value = false, path) {
  if (typeof value === "boolean") return value;
  throw new ContractError(`${path} must be true or false`);
}

/**
 * @param {unknown} value
 * @param {string} path
 */
function callable(value, path) {
  if (typeof value !== "function") throw new ContractError(`${path} must be a function, but is ${kindOf(value)}`);
  if (value.constructor.name === "AsyncFunction") throw new ContractError(`${path} must not be async: a module does no I/O`);
  return value;
}
