// The prefix for this page's URLs: the path of `http.public_url`, or "" if the page was opened directly on the node
// instead of through the proxy.
const PREFIX = (location.pathname + "/").startsWith("{prefix}/") ? "{prefix}" : "";
for (const link of document.querySelectorAll('a[href^="{prefix}/"]')) {
  link.setAttribute("href", PREFIX + link.getAttribute("href").slice("{prefix}".length));
}

// Builds an element. Text is always set as text, never as markup.
function make(tag, attributes, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes || {})) element.setAttribute(name, value);
  for (const child of children) if (child !== null && child !== undefined) element.append(child);
  return element;
}

// The OpenAPI document.
let api = null;

// Resolves `$ref`s.
function resolve(value) {
  const seen = new Set();
  while (value && typeof value.$ref === "string" && !seen.has(value.$ref)) {
    seen.add(value.$ref);
    value = value.$ref.slice(2).split("/").reduce(
      (at, part) => at && at[part.replace(/~1/g, "/").replace(/~0/g, "~")], api);
  }
  return value || {};
}

// An example body with the schema's required fields, in declaration order. Each timestamp is an hour after the
// previous one, so that an end time is later than its start time.
function example(schema, depth, clock = { ms: Date.now() }) {
  schema = resolve(schema);
  if (schema.examples && schema.examples.length) return schema.examples[0];
  if (schema.const !== undefined) return schema.const;
  if (schema.enum) return schema.enum[0];
  if (depth > 8) return null;
  const inner = (part) => example(part, depth + 1, clock);
  const choice = schema.oneOf || schema.anyOf;
  const type = Array.isArray(schema.type) ? schema.type[0] : schema.type;
  if (type === "object" || schema.properties) {
    const fields = (schema.required || []).map((name) => [name, inner((schema.properties || {})[name])]);
    return Object.assign(Object.fromEntries(fields), choice && inner(choice[0]));
  }
  if (choice) return inner(choice[0]);
  if (type === "integer" || type === "number") return Math.max(1, schema.minimum || 0);
  if (type === "boolean") return true;
  if (type === "null") return null;
  if (schema.prefixItems) return schema.prefixItems.map(inner);
  if (type === "array") return Array.from({ length: schema.minItems || (depth < 3 ? 1 : 0) }, () => inner(schema.items));
  if (schema.format === "date-time") return new Date(clock.ms += 3600000).toISOString();
  if (schema.format === "date") return new Date(clock.ms).toISOString().slice(0, 10);
  if (schema.format === "uuid") return "00000000-0000-4000-8000-000000000001";
  return "text";
}
