//! The names and types within the parts of an event that hide their shape, taken from its JSON Schema.
//!
//! Those parts are stored with their field names, so order does not matter. But serde ignores a stored field
//! that a type no longer has, and a renamed `Option` would silently become `None`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Shape;
use super::compare::{Mismatch, join};

/// Further schemas are not looked at. Definitions that refer to one another can unfold into very many.
const MAX_SCHEMAS: usize = 50_000;

/// What may stand at each path. Stored in the catalog: never rename a field.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Outline(BTreeMap<String, Place>);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Place {
    /// JSON types and constants.
    types: BTreeSet<String>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    required: BTreeSet<String>,
}

impl Outline {
    /// `None` if the shape tells everything. `schema` holds its `$defs`.
    pub(crate) fn of(shape: &Shape, schema: &Value) -> Option<Self> {
        let mut walk = Walk {
            root: schema,
            outline: Self::default(),
            open: Vec::new(),
            schemas: 0,
        };
        match shape {
            _ if !shape.is_opaque() => return None,
            Shape::Struct(fields) if schema["properties"].is_object() => {
                let opaque = fields.iter().filter(|field| field.shape.is_opaque());
                for name in opaque.flat_map(|field| &field.names) {
                    if let Some(field) = schema["properties"].get(name) {
                        walk.visit(field, name);
                    }
                }
            }
            _ => walk.visit(schema, ""),
        }
        Some(walk.outline)
    }

    /// As [`super::compare::check`], with `self` as what is stored.
    pub(crate) fn check(&self, declared: &Self) -> Result<Vec<String>, Mismatch> {
        for (path, stored) in &self.0 {
            let place = declared.0.get(path);
            let place = place.ok_or_else(|| Mismatch::Missing(path.clone()))?;
            if !stored.types.is_subset(&place.types) {
                let list = |place: &Place| Vec::from_iter(place.types.clone()).join(" or ");
                return Err(Mismatch::Type {
                    path: path.clone(),
                    stored: list(stored),
                    declared: list(place),
                });
            }
            if let Some(name) = place.required.difference(&stored.required).next() {
                return Err(Mismatch::Required(join(path, name)));
            }
        }
        let added = declared.0.keys().filter(|path| !self.0.contains_key(*path));
        let names = added.filter_map(|path| path.rsplit('.').next());
        Ok(names.map(str::to_owned).collect())
    }
}

struct Walk<'a> {
    root: &'a Value,
    outline: Outline,
    /// The references that are being followed.
    open: Vec<&'a str>,
    schemas: usize,
}

impl<'a> Walk<'a> {
    fn visit(&mut self, schema: &'a Value, path: &str) {
        self.schemas += 1;
        if self.schemas > MAX_SCHEMAS {
            return;
        }
        self.note(schema, path);
        if let Some(reference) = schema["$ref"].as_str().filter(|r| !self.open.contains(r))
            && let Some(target) = reference
                .strip_prefix('#')
                .and_then(|r| self.root.pointer(r))
        {
            self.open.push(reference);
            self.visit(target, path);
            self.open.pop();
        }
        for (name, field) in schema["properties"].as_object().into_iter().flatten() {
            self.visit(field, &join(path, name));
        }
        for (index, element) in items(&schema["prefixItems"]).enumerate() {
            self.visit(element, &join(path, &index.to_string()));
        }
        for key in ["items", "additionalProperties"] {
            if schema[key].is_object() {
                self.visit(&schema[key], &format!("{path}[]"));
            }
        }
        for alternative in ["oneOf", "anyOf", "allOf"]
            .into_iter()
            .flat_map(|k| items(&schema[k]))
        {
            // The variants of an enum may have fields of the same name. Untagged ones share their path.
            let fields = alternative["properties"].as_object().into_iter().flatten();
            let tag = fields
                .filter_map(|(_, field)| field["const"].as_str())
                .next();
            match tag {
                Some(tag) => self.visit(alternative, &join(path, tag)),
                None => self.visit(alternative, path),
            }
        }
    }

    fn note(&mut self, schema: &Value, path: &str) {
        let is_first =
            (self.outline.0.get(path)).is_none_or(|place| !place.types.contains("object"));
        let place = self.outline.0.entry(path.to_owned()).or_default();
        let kinds = items(&schema["type"]).chain([&schema["type"]]);
        for kind in kinds.filter_map(Value::as_str) {
            place.types.insert(match schema["format"].as_str() {
                Some(format) if matches!(kind, "integer" | "number") => format.to_owned(),
                _ => kind.to_owned(),
            });
        }
        let constants = items(&schema["enum"]).chain(schema.get("const"));
        place.types.extend(constants.map(Value::to_string));
        if schema["type"] == "object" {
            // Of several alternatives, only what all of them require.
            let names = items(&schema["required"]).filter_map(Value::as_str);
            let names = names.filter(|name| is_first || place.required.contains(*name));
            place.required = names.map(str::to_owned).collect();
        }
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
