//! Describes the parts of an event whose structure cannot be discovered by tracing their `Deserialize` implementation.
//! Their field names and types are taken from the JSON Schema instead.
//!
//! Those parts are stored with their field names, so reordering fields is safe. Other changes still need a
//! check: serde ignores a stored field that the type no longer has, so a renamed `Option` field would silently
//! read as `None`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::Shape;
use super::compare::{Mismatch, join};
use super::default_value::{DefaultValue, Described, FieldDefault};

/// Bounds the walk, since mutually recursive definitions can expand into very many schemas.
const MAX_SCHEMAS: usize = 50_000;

/// The allowed types at each path. Stored in the catalog: never rename a field.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outline(BTreeMap<String, Place>);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Place {
    /// The JSON types and constant values that the schema allows at this path.
    types: BTreeSet<String>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    required: BTreeSet<String>,
}

impl Outline {
    /// Describes the parts of `shape` that serde tracing could not inspect, or returns `None` if there are none.
    /// `schema` must include its `$defs`.
    pub fn of(shape: &Shape, schema: &Value) -> Option<Self> {
        let mut walk = Walk::new(schema, None);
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

    pub(super) fn paths(&self) -> impl Iterator<Item = String> {
        self.0.keys().cloned()
    }

    /// Keeps only the fields that `other` also has.
    pub(crate) fn shared_with(&self, other: &Self) -> Self {
        let field = |path: &str| path.split(['.', '[']).next().unwrap_or_default().to_owned();
        let mut shared = self.clone();
        (shared.0).retain(|path, _| other.0.contains_key(&field(path)));
        shared
    }

    /// Like [`super::compare::check`], but for outlines. `self` describes the stored values.
    pub(crate) fn check(&self, declared: &Self) -> Result<Vec<String>, Mismatch> {
        let mut added = Vec::new();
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
            // A variant without fields appears in the schema as a string constant, so a new constant is an added
            // variant.
            let constants = place.types.difference(&stored.types);
            added.extend(constants.filter_map(|text| serde_json::from_str::<String>(text).ok()));
        }
        // Skip the children of a new field or variant: they never occur without it, and may reuse an old name.
        for path in declared.0.keys().filter(|path| !self.0.contains_key(*path)) {
            let (parent, name) = path.rsplit_once('.').unwrap_or(("", path));
            if parent.is_empty() || self.0.contains_key(parent) {
                added.push(name.to_owned());
            }
        }
        Ok(added)
    }
}

/// The JSON Schemas of the event fields that serde tracing cannot inspect, keyed by Rust type. An upcaster's input
/// struct has no schema of its own. If it uses one of these types, this schema is used to detect changes to that type.
#[derive(Debug, Default)]
pub struct OpaqueTypes {
    schemas: BTreeMap<&'static str, Value>,
    definitions: Map<String, Value>,
}

impl OpaqueTypes {
    pub fn add(&mut self, shape: &Shape, schema: &Value) {
        for (name, rust_type) in opaque_fields(shape) {
            if let Some(field) = schema["properties"].get(name) {
                self.schemas.insert(rust_type, field.clone());
            }
        }
        let definitions = schema["$defs"].as_object().cloned();
        self.definitions.extend(definitions.unwrap_or_default());
    }

    /// The outline of the opaque fields of `shape` whose Rust types have a schema here. `None` if there are no
    /// such fields.
    pub fn outline(&self, shape: &Shape) -> Option<Outline> {
        let known = |(name, rust_type): (&String, &str)| {
            Some((name.clone(), self.schemas.get(rust_type)?.clone()))
        };
        let properties: Map<_, _> = opaque_fields(shape).filter_map(known).collect();
        if properties.is_empty() {
            return None;
        }
        Outline::of(
            shape,
            &json!({"properties": properties, "$defs": self.definitions}),
        )
    }
}

/// Lists the struct's fields that serde tracing cannot inspect, with their Rust types. A field is listed once for its
/// name and once for each alias.
fn opaque_fields(shape: &Shape) -> impl Iterator<Item = (&String, &'static str)> {
    let fields = match shape {
        Shape::Struct(fields) => fields.as_slice(),
        _ => &[],
    };
    fields
        .iter()
        .flat_map(|field| (field.names.iter()).filter_map(|name| Some((name, field.opaque_type?))))
}

/// Extracts one variant's field defaults from the serialization schema of its enum.
pub(super) fn defaults(root: &Value, variant: &str) -> Described {
    let mut walk = Walk::new(root, Some(Described::new()));
    if let Some(schema) = items(&root["oneOf"]).find_map(|it| it["properties"].get(variant)) {
        walk.visit(schema, "");
    }
    walk.defaults.unwrap_or_default()
}

struct Walk<'a> {
    root: &'a Value,
    outline: Outline,
    /// The `$ref`s that are being visited. They are not entered again, so recursive schemas terminate.
    open: Vec<&'a str>,
    schemas: usize,
    /// The field defaults found so far. `None` if the walk only builds the outline.
    defaults: Option<Described>,
}

impl<'a> Walk<'a> {
    fn new(root: &'a Value, defaults: Option<Described>) -> Self {
        Self {
            root,
            outline: Outline::default(),
            open: Vec::new(),
            schemas: 0,
            defaults,
        }
    }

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
            self.note_default(schema, path, name);
        }
        // Recorded outlines omit the values of maps with numeric keys, so visit those only when collecting defaults.
        let patterns = self
            .defaults
            .as_ref()
            .and(schema["patternProperties"].as_object());
        for value in patterns.into_iter().flat_map(Map::values) {
            self.visit(value, &format!("{path}[]"));
        }
        for (index, element) in items(&schema["prefixItems"]).enumerate() {
            self.visit(element, &join(path, &index.to_string()));
        }
        for key in ["items", "additionalProperties"] {
            if schema[key].is_object() {
                self.visit(&schema[key], &format!("{path}[]"));
            }
        }
        // An untagged enum reads a value as the first variant that fits, so the order of its variants matters.
        // An `Option` is also an `anyOf`, of its content and null; the null does not count as a variant.
        let is_untagged = |it: &&Value| tag(it).is_none() && it["type"] != "null";
        let untagged: Vec<_> = items(&schema["anyOf"]).filter(is_untagged).collect();
        for alternative in ["oneOf", "anyOf", "allOf"]
            .into_iter()
            .flat_map(|k| items(&schema[k]))
        {
            let place = untagged.iter().position(|it| *it == alternative);
            // Include the variant in the path, because several variants may have fields of the same name.
            let path = match (tag(alternative), place) {
                (Some(tag), _) => join(path, tag),
                (None, Some(place)) if untagged.len() > 1 => {
                    join(path, &format!("(variant {})", place + 1))
                }
                (None, _) => path.to_owned(),
            };
            self.visit(alternative, &path);
        }
    }

    fn note_default(&mut self, object: &Value, parent: &str, name: &str) {
        let Some(defaults) = &mut self.defaults else {
            return;
        };
        let (path, stated) = (
            join(parent, name),
            object["properties"][name].get("default"),
        );
        let is_option = self
            .outline
            .0
            .get(&path)
            .is_some_and(|it| it.types.contains("null"));
        let is_omitted = stated.is_none() && !items(&object["required"]).any(|it| it == name);
        let field = FieldDefault {
            parents: vec![parent.to_owned()],
            paths: vec![path.clone()],
            shape: Shape::Any,
            value: match stated {
                Some(value) => DefaultValue::Value(value.clone()),
                None if is_option => DefaultValue::Value(Value::Null),
                None if is_omitted => DefaultValue::Hidden,
                None => DefaultValue::Missing,
            },
            is_omitted,
        };
        defaults.insert(path, field);
    }

    fn note(&mut self, schema: &Value, path: &str) {
        let is_first =
            (self.outline.0.get(path)).is_none_or(|place| !place.types.contains("object"));
        let place = self.outline.0.entry(path.to_owned()).or_default();
        let kinds = items(&schema["type"]).chain([&schema["type"]]);
        for kind in kinds.filter_map(Value::as_str) {
            place.types.insert(match schema["format"].as_str() {
                // `email` and `uri` only annotate a string; its type is unchanged.
                Some(format) if kind != "null" && !matches!(format, "email" | "uri") => {
                    format.to_owned()
                }
                _ if kind == "array" && schema["uniqueItems"] == true => "set".to_owned(),
                _ => kind.to_owned(),
            });
        }
        let constants = items(&schema["enum"]).chain(schema.get("const"));
        place.types.extend(constants.map(Value::to_string));
        if schema["type"] == "object" {
            // A field is required only if every alternative requires it.
            let names = items(&schema["required"]).filter_map(Value::as_str);
            let names = names.filter(|name| is_first || place.required.contains(*name));
            place.required = names.map(str::to_owned).collect();
        }
    }
}

/// The name of a variant of a tagged enum.
fn tag(variant: &Value) -> Option<&str> {
    let mut fields = variant["properties"].as_object()?.values();
    fields.find_map(|field| field["const"].as_str())
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
