//! Moves derived JSON Schemas into the components of an OpenAPI document.
//!
//! A derived schema keeps its parts in `$defs` and refers to them from its own root. Inside a
//! larger document the root differs, so the parts become components and the references are
//! rewritten. Every nested object becomes a component too: client generators make a class of each,
//! and handle recursion only between named classes.

pub(super) mod portable;
pub(super) mod simplify;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use percent_encoding::percent_decode_str;
use serde_json::{Map, Value};

use self::simplify::{simplified, subschemas};
use crate::routes::operation::{COMPONENTS, reference};

/// The named schemas of a document.
///
/// Invariant: no two names differ only in case or punctuation, because client generators would give them the same
/// class name.
#[derive(Debug, Default)]
pub(crate) struct Components {
    schemas: Map<String, Value>,
    taken: BTreeSet<String>,
}

impl Components {
    /// Adds a schema unchanged, and returns a reference to it. A duplicate name gets a numeric suffix.
    pub(crate) fn add(&mut self, name: &str, schema: Value) -> Value {
        let name = self.reserve(name);
        let added = reference(&name);
        self.schemas.insert(name, schema);
        added
    }

    /// Adds a derived schema as `prefix.name`, and its `$defs` under the same prefix.
    pub(crate) fn import(&mut self, prefix: &str, name: &str, schema: &Value) -> Value {
        let name = self.reserve(&format!("{prefix}.{name}"));
        let mut import = Import::new(self, prefix);
        import.definitions.insert("#".to_owned(), schema);
        import.names.insert("#".to_owned(), name.clone());
        import.run(&[(&name, schema)]);
        reference(&name)
    }

    /// Adds the derived schemas of an enum's variants, which share `$defs`. Returns references in the same
    /// order.
    pub(crate) fn import_variants(&mut self, prefix: &str, all: &[(&str, &Value)]) -> Vec<Value> {
        let reserve = |(name, _): &(&str, _)| self.reserve(&format!("{prefix}.{name}"));
        let names: Vec<String> = all.iter().map(reserve).collect();
        let schemas = all.iter().map(|(_, schema)| *schema);
        let roots: Vec<_> = names.iter().map(String::as_str).zip(schemas).collect();
        Import::new(self, prefix).run(&roots);
        names.iter().map(|name| reference(name)).collect()
    }

    /// Resolves a reference.
    pub(crate) fn get(&self, reference: &Value) -> Option<&Value> {
        let name = reference["$ref"].as_str()?.strip_prefix(COMPONENTS)?;
        self.schemas.get(name)
    }

    /// The value of `components.schemas`.
    pub(crate) fn into_schemas(self) -> Map<String, Value> {
        self.schemas
    }

    /// Reserves and returns a unique component name based on `wanted`. Characters outside `[a-zA-Z0-9._-]` become
    /// `_`, and a name that is taken gets a numeric suffix.
    fn reserve(&mut self, wanted: &str) -> String {
        let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        let base = wanted.replace(|c| !allowed(c), "_");
        let mut name = base.clone();
        let mut number = 1;
        while !self.taken.insert(folded(&name)) {
            number += 1;
            name = format!("{base}{number}");
        }
        name
    }
}

/// Lowercases `name` and removes its punctuation, to detect names that would clash in a generated client.
pub(crate) fn folded(name: &str) -> String {
    let kept = name.chars().filter(char::is_ascii_alphanumeric);
    kept.map(|c| c.to_ascii_lowercase()).collect()
}

/// The `$defs` of derived schemas, by decoded `$ref`.
type Definitions<'a> = BTreeMap<String, &'a Value>;

/// The decoded `$ref` of a derived schema.
fn target(schema: &Value) -> Option<String> {
    let decoded = percent_decode_str(schema["$ref"].as_str()?).decode_utf8_lossy();
    Some(decoded.replace("~1", "/").replace("~0", "~"))
}

/// The import of schemas that share their `$defs`.
struct Import<'a> {
    components: &'a mut Components,
    prefix: &'a str,
    definitions: Definitions<'a>,
    /// The component name of each visited definition.
    names: BTreeMap<String, String>,
    /// Objects still waiting for `link_children`.
    objects: VecDeque<(String, Value)>,
    /// The non-object components that `link_children` is currently visiting. A reference to one of them is a cycle
    /// that contains no object.
    open: Vec<String>,
}

impl<'a> Import<'a> {
    fn new(components: &'a mut Components, prefix: &'a str) -> Self {
        Self {
            components,
            prefix,
            definitions: Definitions::new(),
            names: BTreeMap::new(),
            objects: VecDeque::new(),
            open: Vec::new(),
        }
    }

    fn run(mut self, roots: &[(&str, &'a Value)]) {
        for (_, root) in roots {
            for (part, schema) in root["$defs"].as_object().into_iter().flatten() {
                self.definitions.insert(format!("#/$defs/{part}"), schema);
            }
        }
        for (name, root) in roots {
            self.define(name, simplified(root, &self.definitions));
        }
        while let Some((name, mut object)) = self.objects.pop_front() {
            self.link_children(&name, &mut object);
            self.components.schemas.insert(name, object);
        }
    }

    fn define(&mut self, name: &str, mut schema: Value) {
        if is_object(&schema) {
            self.objects.push_back((name.to_owned(), schema));
            return;
        }
        self.open.push(name.to_owned());
        self.link_children(name, &mut schema);
        self.open.pop();
        self.components.schemas.insert(name.to_owned(), schema);
    }

    /// Rewrites nested `$ref`s to components, and extracts nested objects into components.
    fn link_children(&mut self, name: &str, schema: &mut Value) {
        for (label, child) in subschemas(schema) {
            let name = format!("{name}.{label}");
            if let Some(target) = target(child) {
                let component = self.component_of(&target);
                if let Some(child) = child.as_object_mut() {
                    child.remove("$ref");
                    let path = component.map(|name| format!("{COMPONENTS}{name}"));
                    child.extend(path.map(|path| ("$ref".to_owned(), path.into())));
                }
            } else if is_object(child) {
                let name = self.components.reserve(&name);
                let object = std::mem::replace(child, reference(&name));
                self.define(&name, object);
            } else {
                self.link_children(&name, child);
            }
        }
    }

    /// Returns the component name for a `$ref`, or `None` to leave the value untyped. That happens if the target is
    /// undefined, as when a variant contains its own enum. It also happens for a reference cycle without any object,
    /// which generators cannot express.
    fn component_of(&mut self, target: &str) -> Option<String> {
        if let Some(name) = self.names.get(target) {
            return (!self.open.contains(name)).then(|| name.clone());
        }
        let schema = simplified(self.definitions.get(target)?, &self.definitions);
        let part = target.trim_start_matches("#/$defs/");
        let name = self.components.reserve(&format!("{}.{part}", self.prefix));
        self.names.insert(target.to_owned(), name.clone());
        self.define(&name, schema);
        Some(name)
    }
}

fn is_object(schema: &Value) -> bool {
    match &schema["type"] {
        Value::Array(types) => types.iter().any(|name| name == "object"),
        name => name == "object",
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn parts_become_components_and_references_follow() {
        let mut components = Components::default();
        let schema = json!({
            "$schema": "x",
            "type": "object",
            "properties": {"line": {"$ref": "#/$defs/Line"}, "next": {"$ref": "#"}},
            "$defs": {"Line": {"items": {"$ref": "#/$defs/State"}}, "State": {"type": "integer"}}
        });
        let added = components.import("order", "State", &schema);
        assert_eq!(added, json!({"$ref": "#/components/schemas/order.State"}));
        assert_eq!(
            Value::Object(components.into_schemas()),
            json!({
                "order.State": {"type": "object", "properties": {
                    "line": {"$ref": "#/components/schemas/order.Line"},
                    "next": {"$ref": "#/components/schemas/order.State"},
                }},
                "order.Line": {"items": {"$ref": "#/components/schemas/order.State2"}},
                "order.State2": {"type": "integer"},
            })
        );
    }
}
