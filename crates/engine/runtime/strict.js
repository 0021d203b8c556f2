// The checks of a definition that `api: 3` adds.

import { isBare, ofMissing } from "./bare-fields.js";
import { compareColumns } from "./columns.js";
import { isPlain } from "./json.js";
import { checkDefined, checkKeywords } from "./keywords.js";
import { isStandard } from "./schema.js";
import { mapEach, mapKeys, mapSchemas, sourcesOf } from "./short-forms.js";
import { RUNTIME } from "./version.js";

/** @typedef {import("./mistakes.js").Mistakes} Mistakes */

/** The keys under which the definition of a zod schema holds other schemas, apart from an object's fields. */
const ZOD_PARTS = ["innerType", "element", "valueType", "catchall", "in", "out", "left", "right", "options", "items", "rest"];

/**
 * @param {Record<string, any>} definition As it was written.
 * @param {Mistakes} mistakes
 */
export function checkSchemas(definition, mistakes) {
  mapSchemas(definition, (schema, path, role) => {
    if (RUNTIME >= 2 && role !== "other") checkOptionalDefaults(schema, path, mistakes, new Set());
    const uncalled = uncalledFields(schema);
    if (uncalled.length > 0) {
      for (const name of uncalled) mistakes.add(`${path}.${name} is a function, and not a schema; call it, as in \`z.string()\``);
    } else if (isBare(schema)) {
      for (const [name, field] of Object.entries(schema)) checkDefined(field, `${path}.${name}`, mistakes);
    } else if (!isStandard(schema)) checkKeywords(schema, path, mistakes);
  });
}

/**
 * Finds `.default(...).optional()`, as `.partial()` makes it. zod fills in such a field, so a patch would reset it.
 * @type {(schema: any, path: string, mistakes: Mistakes, seen: Set<unknown>) => void}
 */
function checkOptionalDefaults(schema, path, mistakes, seen) {
  if (seen.has(schema)) return;
  seen.add(schema);
  const def = schema?._zod?.def;
  if (def?.type === "optional" && ofMissing(schema)?.value !== undefined) {
    mistakes.add(`${path} is optional around a default, so a patch that leaves it out would reset it; remove the default, or \`.optional()\` or \`.partial()\``);
    return;
  }
  for (const [name, field] of Object.entries((isBare(schema) ? schema : def?.shape) ?? {})) checkOptionalDefaults(field, `${path}.${name}`, mistakes, seen);
  const parts = def?.type === "lazy" ? [schema._zod.innerType] : ZOD_PARTS.flatMap((key) => def?.[key] ?? []);
  for (const part of parts) checkOptionalDefaults(part, path, mistakes, seen);
}

/**
 * The names of the functions among what may be meant as bare fields.
 * @param {unknown} schema
 */
function uncalledFields(schema) {
  if (!isPlain(schema) || isStandard(schema)) return [];
  return Object.keys(schema).filter((name) => typeof schema[name] === "function" && !isStandard(schema[name]));
}

/**
 * Checks the optional functions. `manifest.js` refuses `undefined` for the others.
 * @param {Record<string, any>} definition
 * @param {Mistakes} mistakes
 */
export function checkFunctions(definition, mistakes) {
  /** @type {(value: unknown, path: string) => boolean} */
  const defined = (value, path) => checkDefined(value, path, mistakes);
  mapKeys({
    aggregates: mapEach(mapKeys({ erase: defined, events: mapEach(mapKeys({ effects: defined, reconsider: defined })) })),
    views: mapEach(mapKeys({ row: defined })),
    inboxes: mapEach(mapKeys({ decode: defined, id: defined })),
  })(definition, "");
}

/**
 * @param {Record<string, any>} module Without short forms.
 * @param {Mistakes} mistakes
 */
export function checkColumns(module, mistakes) {
  for (const [name, view] of entriesOf(module.views)) {
    if (view.row !== undefined || !isPlain(view.columns)) continue;
    for (const aggregate of sourcesOf(module, view)) mistakes.attempt(() => compareColumns(view, `views.${name}`, aggregate, mistakes));
  }
}

/**
 * @param {Record<string, any>} definition
 * @param {Mistakes} mistakes
 */
export function checkPresented(definition, mistakes) {
  for (const [type, aggregate] of entriesOf(definition.aggregates)) {
    if (aggregate.present === undefined || "presented" in aggregate) continue;
    mistakes.add(`aggregates.${type} has \`present\`, so it needs \`presented\`, the schema of the fields that callers may see`);
  }
}

/**
 * The well-formed entries of a collection.
 * @param {unknown} collection
 * @returns {[string, Record<string, any>][]}
 */
function entriesOf(collection) {
  return isPlain(collection) ? Object.entries(collection).filter(([, it]) => isPlain(it)) : [];
}
