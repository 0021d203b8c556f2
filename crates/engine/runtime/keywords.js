// Finds the parts of a plain JSON Schema that check nothing: validators ignore what they do not know.

import { isPlain } from "./json.js";
import { suggestion } from "./mistakes.js";
import { isStandard } from "./schema.js";

/** @typedef {import("./mistakes.js").Mistakes} Mistakes */

/** The keywords of JSON Schema 2020-12 that hold a schema, or a list of schemas. */
const WITH_SCHEMAS = (
  "items prefixItems contains unevaluatedItems additionalProperties unevaluatedProperties propertyNames " +
  "allOf anyOf oneOf not if then else contentSchema"
).split(" ");
/** Those that hold schemas by name. The meta-schema still lists the last two, from earlier drafts. */
const WITH_NAMED_SCHEMAS = "properties patternProperties dependentSchemas $defs definitions dependencies".split(" ");
const WITH_VALUES = (
  "type enum const required dependentRequired format pattern minLength maxLength minimum maximum exclusiveMinimum " +
  "exclusiveMaximum multipleOf minItems maxItems uniqueItems minContains maxContains minProperties maxProperties " +
  "title description default examples deprecated readOnly writeOnly contentEncoding contentMediaType " +
  "$schema $id $ref $anchor $dynamicRef $dynamicAnchor $vocabulary $comment"
).split(" ");
const KEYWORDS = [...WITH_VALUES, ...WITH_SCHEMAS, ...WITH_NAMED_SCHEMAS];

/**
 * @param {unknown} schema A plain JSON Schema, or a part of one.
 * @param {string} path
 * @param {Mistakes} mistakes
 */
export function checkKeywords(schema, path, mistakes) {
  if (!checkPlain(schema, path, mistakes)) return;
  if (Array.isArray(schema)) schema.forEach((it, index) => checkKeywords(it, `${path}[${index}]`, mistakes));
  if (!isPlain(schema)) return;
  for (const [keyword, value] of Object.entries(schema)) {
    const at = `${path}.${keyword}`;
    if (keyword.startsWith("x-")) continue;
    if (WITH_SCHEMAS.includes(keyword)) checkKeywords(value, at, mistakes);
    else if (WITH_NAMED_SCHEMAS.includes(keyword)) {
      if (!checkPlain(value, at, mistakes) || !isPlain(value)) continue;
      for (const [name, it] of Object.entries(value)) checkKeywords(it, `${at}.${name}`, mistakes);
    } else if (isStandard(value)) checkPlain(value, at, mistakes);
    else if (!KEYWORDS.includes(keyword)) mistakes.add(`${path} has the unknown keyword \`${keyword}\`, which checks nothing${suggestion(keyword, KEYWORDS)}`);
  }
}

/**
 * Returns whether the part is neither `undefined` nor a Standard Schema.
 * @type {(part: unknown, path: string, mistakes: Mistakes) => boolean}
 */
function checkPlain(part, path, mistakes) {
  if (isStandard(part)) {
    mistakes.add(`${path} is a Standard Schema inside a plain JSON Schema, where it checks nothing; make the whole a Standard Schema, as with \`z.object\``);
    return false;
  }
  return checkDefined(part, path, mistakes);
}

/**
 * Returns whether the value of a key, where a schema or a function belongs, is defined.
 * @type {(value: unknown, path: string, mistakes: Mistakes) => boolean}
 */
export function checkDefined(value, path, mistakes) {
  if (value === undefined) mistakes.add(`${path} is undefined, perhaps because of a circular import or a misspelt name; define it, or remove the key`);
  return value !== undefined;
}
