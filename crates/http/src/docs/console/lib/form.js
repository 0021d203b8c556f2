// Input fields made from a JSON Schema. Scalars get a control of their own, anything else a JSON editor.

import { describe } from "./api.js";
import { h } from "./dom.js";
import { parse, stringify } from "./json.js";
import { field, select } from "./widgets.js";

/** @import { Json, Schema } from "./types.js" */
/** @typedef {{element: HTMLElement, read: () => Json | undefined}} Input */

const MAX_DEPTH = 6;

/** Follows references, and unwraps nullable types. @param {Schema} schema @param {Schema} root @returns {Schema} */
function resolve(schema, root, depth = 0) {
  const choices = (schema.anyOf ?? schema.oneOf ?? schema.allOf)?.filter((choice) => choice.type !== "null");
  if (depth > MAX_DEPTH || schema.properties) return schema;
  if (schema.$ref) {
    const names = schema.$ref.split("/").slice(1).map((name) => decodeURIComponent(name).replaceAll("~1", "/").replaceAll("~0", "~"));
    const target = names.reduce((/** @type {object} */ at, name) => Reflect.get(at, name) ?? {}, root);
    return resolve(target, root, depth + 1);
  }
  if (choices?.length === 1 && choices[0]) return resolve(choices[0], root, depth + 1);
  if (choices?.every((choice) => choice.const !== undefined || choice.enum)) {
    return { enum: choices.flatMap((choice) => choice.enum ?? [choice.const ?? null]) };
  }
  return schema;
}

/** @param {Schema} schema */
function typeOf(schema) {
  return [schema.type ?? []].flat().find((type) => type !== "null");
}

/** A value to start editing from. @param {Schema} unresolved @param {Schema} root @returns {Json} */
function skeleton(unresolved, root, depth = 0) {
  const schema = resolve(unresolved, root);
  if (depth > MAX_DEPTH) return null;
  if (schema.const !== undefined || schema.enum) return schema.const ?? schema.enum?.[0] ?? null;
  const choice = (schema.oneOf ?? schema.anyOf)?.[0];
  const inner = (/** @type {Schema} */ part) => skeleton(part, root, depth + 1);
  if (schema.properties) {
    const own = (schema.required ?? []).map((name) => [name, inner(schema.properties?.[name] ?? {})]);
    return Object.assign(Object.fromEntries(own), choice && inner(choice));
  }
  if (choice) return inner(choice);
  if (typeOf(schema) === "array") return schema.items ? [inner(schema.items)] : [];
  /** @type {Record<string, Json>} */
  const blanks = { object: {}, string: "", integer: 0, number: 0, boolean: false };
  return blanks[typeOf(schema) ?? ""] ?? null;
}

/** @param {Json | undefined} initial @returns {Input} */
function editor(initial) {
  const element = h("textarea", { rows: 5, spellcheck: "false", placeholder: "JSON" }, initial !== undefined && stringify(initial, 2));
  return { element, read: () => (element.value.trim() ? parse(element.value.trim()) : undefined) };
}

/** @param {Schema} schema @param {Schema} root @param {boolean} required @returns {Input} */
function control(schema, root, required) {
  const type = typeOf(schema);
  const choices = schema.enum ?? (type === "boolean" ? [false, true] : null);
  if (choices) {
    /** @type {[string, string][]} */
    const options = choices.map((choice) => [stringify(choice), typeof choice === "string" ? choice : stringify(choice)]);
    const element = select(required ? options : ["", ...options]);
    return { element, read: () => (element.value ? parse(element.value) : undefined) };
  }
  if (type === "integer" || type === "number") {
    // Use a text input with a pattern, because `type="number"` rounds large integers.
    const pattern = type === "integer" ? String.raw`\s*[+\-]?\d+\s*` : String.raw`\s*[+\-]?(\d+\.?\d*|\.\d+)([eE][+\-]?\d+)?\s*`;
    const element = h("input", { required, pattern, title: type === "integer" ? "A whole number" : "A number", autocomplete: "off" });
    const convert = type === "integer" ? BigInt : Number;
    return { element, read: () => (element.value.trim() ? convert(element.value.trim()) : undefined) };
  }
  if (type === "string" && schema.format === "date-time") {
    const element = h("input", { type: "datetime-local", step: 1, required });
    return { element, read: () => (element.value ? new Date(element.value).toISOString() : undefined) };
  }
  if (type === "string") {
    const element = h("input", { type: schema.format === "date" ? "date" : "text", autocomplete: "off" });
    return { element, read: () => (element.value || required ? element.value : undefined) };
  }
  return editor(required ? skeleton(schema, root) : undefined);
}

/**
 * Builds the input fields for a command or an event. The returned `read` collects their values. If a field holds
 * invalid JSON, it throws an error that names the field.
 * @param {Schema} root @returns {{element: HTMLElement, read: () => Json}}
 */
export function schemaFields(root) {
  const schema = resolve(root, root);
  const isPlain = typeOf(schema) === "object" && !schema.oneOf && !schema.anyOf && !schema.allOf && !schema.additionalProperties;
  if (!isPlain) {
    const whole = editor(skeleton(schema, root));
    return { element: field("Fields, as JSON", whole.element), read: () => whole.read() ?? {} };
  }
  const required = schema.required ?? [];
  // Start with the names in `required`, because that list keeps the order in which the fields were declared.
  const inputs = [...new Set([...required, ...Object.keys(schema.properties ?? {})])].map((name) => {
    const property = schema.properties?.[name] ?? {};
    const { element, read } = control(resolve(property, root), root, required.includes(name));
    const hint = [!required.includes(name) && "Optional.", property.description].filter(Boolean).join(" ");
    return { name, read, element: field(name, element, hint) };
  });
  const read = () => Object.fromEntries(inputs.flatMap((input) => {
    try {
      const value = input.read();
      return value === undefined ? [] : [[input.name, value]];
    } catch (cause) {
      throw new Error(`${input.name}: ${describe(cause)}`, { cause });
    }
  }));
  return { element: h("div", { class: "stack" }, inputs.map((input) => input.element)), read };
}
