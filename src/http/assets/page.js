// Builds an element. Text is always set as text, never as markup.
function make(tag, attributes, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes || {})) element.setAttribute(name, value);
  for (const child of children) if (child !== null && child !== undefined) element.append(child);
  return element;
}

// The document that references lead into.
let api = null;

// Follows references into the document.
function resolve(value) {
  const seen = new Set();
  while (value && typeof value.$ref === "string" && !seen.has(value.$ref)) {
    seen.add(value.$ref);
    value = value.$ref.slice(2).split("/").reduce(
      (at, part) => at && at[part.replace(/~1/g, "/").replace(/~0/g, "~")], api);
  }
  return value || {};
}

// A body that fits a schema, to start from.
function example(schema, depth) {
  schema = resolve(schema);
  if (schema.const !== undefined) return schema.const;
  if (schema.enum) return schema.enum[0];
  const choice = schema.oneOf || schema.anyOf;
  if (choice) return example(choice[0], depth);
  const type = Array.isArray(schema.type) ? schema.type[0] : schema.type;
  if (type === "integer" || type === "number") return Math.max(1, schema.minimum || 0);
  if (type === "boolean") return true;
  if (type === "array") return depth < 3 ? [example(schema.items || {}, depth + 1)] : [];
  if (type === "object" || schema.properties) {
    const value = {};
    if (depth < 3) for (const [name, field] of Object.entries(schema.properties || {})) value[name] = example(field, depth + 1);
    return value;
  }
  if (schema.format === "date-time") return new Date().toISOString();
  return "text";
}
