// The checks of a definition that `api: 3` adds. What they find in an older module is only a warning.

import { isBare } from "./bare-fields.js";
import { compareColumns } from "./columns.js";
import { isPlain } from "./json.js";
import { checkDefined, checkKeywords } from "./keywords.js";
import { isStandard } from "./schema.js";
import { mapEach, mapKeys, mapSchemas, sourceOf } from "./short-forms.js";

/** @typedef {import("./mistakes.js").Mistakes} Mistakes */

/**
 * @param {Record<string, any>} definition As it was written.
 * @param {Mistakes} mistakes
 */
export function checkSchemas(definition, mistakes) {
  mapSchemas(definition, (schema, path) => {
    const uncalled = definition.api >= 3 ? uncalledFields(schema) : [];
    if (uncalled.length > 0) {
      for (const name of uncalled) mistakes.add(`${path}.${name} is a function, and not a schema; call it, as in \`z.string()\``);
    } else if (definition.api >= 3 && isBare(schema)) {
      for (const [name, field] of Object.entries(schema)) checkDefined(field, `${path}.${name}`, mistakes);
    } else if (!isStandard(schema)) checkKeywords(schema, path, mistakes);
  });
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
    const aggregate = sourceOf(module, view);
    if (aggregate && view.row === undefined && isPlain(view.columns)) mistakes.attempt(() => compareColumns(view, `views.${name}`, aggregate, mistakes));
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
