//! Finds the fields of a body that its JSON Schema does not declare. serde would ignore a misspelt one, and read one that
//! `#[schemars(skip)]` hides from clients.

use serde_json::{Map, Value};

use crate::api::constraints::validator::Validator;

type Schema = Map<String, Value>;

/// The keyword that gives a variant of an untagged enum its name in [`Fields::untagged`].
const VARIANT: &str = "x-phalanx-variant";

/// A schema document, and the aliases of its type, which schemas omit.
pub(super) struct Fields {
    document: Value,
    /// All names of each field or variant that has several.
    aliases: Vec<&'static [String]>,
    /// The schemas of the variants of untagged enums.
    untagged: Option<Validator>,
}

impl Fields {
    /// `schemas` are those that will be passed to [`Self::conform`].
    pub(super) fn new<'s>(
        mut document: Value,
        schemas: impl Iterator<Item = &'s mut Value>,
        aliases: Vec<&'static [String]>,
    ) -> Self {
        let mut variants = Vec::new();
        name_untagged_variants(&mut document, &mut variants);
        for schema in schemas {
            name_untagged_variants(schema, &mut variants);
        }
        Self {
            untagged: Validator::of_parts(document.clone(), variants),
            document,
            aliases,
        }
    }

    pub(super) fn has_untagged_enum(&self) -> bool {
        self.untagged.is_some()
    }

    /// Makes `body` use only the names that `schema` declares: replaces aliases, and removes other fields. Returns the
    /// path of the first field that it removed.
    pub(super) fn conform(&self, schema: &Value, body: &mut Value) -> Option<Vec<String>> {
        self.conform_to(&[schema], body, true)
    }

    fn conform_to(
        &self,
        schemas: &[&Value],
        value: &mut Value,
        is_body: bool,
    ) -> Option<Vec<String>> {
        let may_be_alias = value.is_string() && !self.aliases.is_empty();
        if !(value.is_object() || value.is_array() || may_be_alias) {
            return None;
        }
        let mut parts = Vec::new();
        if schemas.iter().any(|it| self.expand(it, value, &mut parts)) {
            return None;
        }
        match value {
            // A nested object without any declared field may come from a hand-written schema for free-form data.
            Value::Object(_) if !is_body && !parts.iter().any(|it| declares_fields(it)) => None,
            Value::Object(object) => self.conform_object(&parts, object),
            Value::Array(items) => {
                let mut first = None;
                for (index, item) in items.iter_mut().enumerate() {
                    let schemas = Vec::from_iter(parts.iter().filter_map(|it| of_item(it, index)));
                    let path = self.conform_to(&schemas, item, false);
                    first = first.or_else(|| path.map(|path| below(&index.to_string(), path)));
                }
                first
            }
            Value::String(text) => {
                let is_variant = |name: &str| parts.iter().any(|it| has_variant(it, name));
                if let Some(primary) = self.primary_name(text, is_variant) {
                    primary.clone_into(text);
                }
                None
            }
            _ => None,
        }
    }

    fn conform_object(&self, parts: &[&Schema], object: &mut Schema) -> Option<Vec<String>> {
        let is_named = |name: &str| parts.iter().any(|it| named(it, name).is_some());
        let primary = |name: &String| Some((name.clone(), self.primary_name(name, is_named)?));
        let aliased = object.keys().filter(|name| !is_named(name));
        for (alias, primary) in Vec::from_iter(aliased.filter_map(primary)) {
            let value = object.remove(&alias).unwrap_or_default();
            object.insert(primary.to_owned(), value);
        }
        let (mut first, mut schemas) = (None, Vec::new());
        object.retain(|name, value| {
            schemas.clear();
            schemas.extend(parts.iter().filter_map(|it| named(it, name)));
            if schemas.is_empty() {
                schemas.extend(parts.iter().filter_map(|it| of_other_fields(it)));
            }
            let path = match schemas.is_empty() {
                true => Some(Vec::new()),
                false => self.conform_to(&schemas, value, false),
            };
            if first.is_none() {
                first = path.map(|path| below(name, path));
            }
            !schemas.is_empty()
        });
        first
    }

    /// Adds `schema` to `parts`, with those that it refers to or combines. Returns whether it allows any value.
    fn expand<'s>(&'s self, schema: &'s Value, value: &Value, parts: &mut Vec<&'s Schema>) -> bool {
        let Some(part) = schema.as_object() else {
            return *schema == true;
        };
        if has_other_tag(part, value) || parts.iter().any(|it| std::ptr::eq(*it, part)) {
            return false;
        }
        parts.push(part);
        let (mut is_typed, mut is_combined, mut allows_any) = (false, false, false);
        for (keyword, argument) in part {
            let nested = match (keyword.as_str(), argument) {
                ("$ref", Value::String(reference)) => {
                    let pointer = reference.trim_start_matches('#');
                    std::slice::from_ref(
                        self.document.pointer(pointer).unwrap_or(&Value::Bool(true)),
                    )
                }
                ("anyOf", Value::Array(nested)) => self.variants_read(nested, value),
                ("allOf" | "oneOf", Value::Array(nested)) => nested.as_slice(),
                ("type" | "enum" | "const", _) => {
                    is_typed = true;
                    continue;
                }
                _ => continue,
            };
            is_combined = true;
            for schema in nested {
                allows_any |= self.expand(schema, value, parts);
            }
        }
        !is_typed && (allows_any || !is_combined)
    }

    /// serde reads an untagged enum as its first variant that fits, and ignores the fields of the others. If none fits,
    /// all count, so that the validator names the violation.
    fn variants_read<'s>(&self, variants: &'s [Value], value: &Value) -> &'s [Value] {
        let fits = |variant: &&Value| {
            let schema = self.untagged.as_ref().zip(variant[VARIANT].as_str());
            schema.is_some_and(|(untagged, name)| untagged.check(name, value).is_ok())
        };
        let first = variants.iter().find(fits);
        first.map_or(variants, std::slice::from_ref)
    }

    /// If `name` is not declared but is an alias of a name that is, returns that name.
    fn primary_name(&self, name: &str, is_declared: impl Fn(&str) -> bool) -> Option<&'static str> {
        let groups = self.aliases.iter().copied();
        let names = groups.filter(|names| names.iter().any(|it| it == name));
        let primary = names.flatten().find(|it| is_declared(it))?;
        (!is_declared(name)).then_some(primary)
    }
}

/// Marks each variant of an untagged enum within `schema` with a name, and adds it to `named`.
fn name_untagged_variants(schema: &mut Value, named: &mut Vec<(String, Value)>) {
    // An `Option` is an `anyOf` too.
    let is_choice =
        |variants: &&mut Vec<Value>| variants.iter().filter(|it| it["type"] != "null").count() > 1;
    let variants = schema.get_mut("anyOf").and_then(Value::as_array_mut);
    for variant in variants.filter(is_choice).into_iter().flatten() {
        if variant.is_object() {
            let name = named.len().to_string();
            named.push((name.clone(), variant.clone()));
            variant[VARIANT] = name.into();
        }
    }
    let descend = |nested| name_untagged_variants(nested, named);
    match schema {
        Value::Object(members) => members.values_mut().for_each(descend),
        Value::Array(items) => items.iter_mut().for_each(descend),
        _ => {}
    }
}

fn below(step: &str, mut path: Vec<String>) -> Vec<String> {
    path.insert(0, step.to_owned());
    path
}

fn named<'s>(schema: &'s Schema, field: &str) -> Option<&'s Value> {
    schema.get("properties")?.get(field)
}

/// The schema of a map's values. The validator checks that its keys match their pattern.
fn of_other_fields(schema: &Schema) -> Option<&Value> {
    let keywords = ["additionalProperties", "unevaluatedProperties"];
    let mut others = keywords.into_iter().filter_map(|it| schema.get(it));
    let by_pattern = || {
        schema
            .get("patternProperties")?
            .as_object()?
            .values()
            .next()
    };
    others.find(|it| **it != false).or_else(by_pattern)
}

fn declares_fields(schema: &Schema) -> bool {
    schema.contains_key("properties") || of_other_fields(schema).is_some()
}

fn of_item(schema: &Schema, index: usize) -> Option<&Value> {
    let of_tuple = schema.get("prefixItems").and_then(|it| it.get(index));
    of_tuple.or_else(|| schema.get("items"))
}

fn has_variant(schema: &Schema, name: &str) -> bool {
    let listed = schema.get("enum").and_then(Value::as_array);
    let mut names = listed.into_iter().flatten().chain(schema.get("const"));
    names.any(|it| it == name)
}

/// Whether the schema is that of another variant of a tagged enum than the value's.
fn has_other_tag(schema: &Schema, value: &Value) -> bool {
    let properties = schema.get("properties").and_then(Value::as_object);
    properties.into_iter().flatten().any(|(name, field)| {
        let tags = field
            .get("const")
            .and_then(|tag| Some((tag, value.get(name)?)));
        tags.is_some_and(|(tag, sent)| tag != sent)
    })
}
