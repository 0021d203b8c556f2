//! Finds the value that each field gets when a stored event lacks it.
//!
//! The default is observed by deserializing a sample event without the field. If no sample can be built, or
//! the field does not appear in the shape, the default is taken from the JSON Schema. Schemas alone are not
//! enough: an upcaster's struct has no schema, and schemas omit defaults that `skip_serializing_if` skips.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::compare::join;
use super::default_value::{DefaultValue, Described, FieldDefault};
use super::outline::{self, Outline};
use super::probe::{self, Step};
use super::{Member, Shape};
use crate::replay::fold::guarded;

/// A default counts as stable if this many evaluations give the same value. That is enough to catch a random
/// `bool`.
const EVALUATIONS: usize = 24;

pub struct Input<'a>(Source<'a>);

enum Source<'a> {
    /// Builds a sample in which the struct at this path is given only the listed fields.
    Probe(&'a [Step], &'a [String]),
    Json(&'a Value),
}

/// Deserializes a sample value. Returns its JSON, and its `Debug` output if the type has one.
pub type Sampler = fn(Input<'_>) -> Option<(Value, String)>;

pub fn sample<T: DeserializeOwned + Serialize>(
    input: Input<'_>,
    debug: fn(&T) -> String,
) -> Option<(Value, String)> {
    let read = || {
        let value = match input.0 {
            Source::Probe(path, fields) => probe::build(path, fields)?,
            Source::Json(json) => T::deserialize(json).ok()?,
        };
        Some((serde_json::to_value(&value).ok()?, debug(&value)))
    };
    guarded(|| Ok(read())).ok()?
}

/// Generates the serialization schema of `E` repeatedly. Returns more than one schema if its defaults vary between
/// calls.
pub fn schemas<E: JsonSchema>() -> Vec<Value> {
    let generator = || SchemaSettings::default().for_serialize().into_generator();
    let schema = |_| generator().into_root_schema_for::<E>().to_value();
    let mut schemas: Vec<_> = (0..EVALUATIONS).map(schema).collect();
    schemas.dedup();
    schemas
}

/// The defaults of an upcaster's struct.
pub(crate) fn of_struct(shape: &mut Shape, sampler: Sampler) -> Vec<FieldDefault> {
    find(shape, &Place::root(), sampler, &Described::new())
}

/// Finds the field defaults of an event type's current version. Also marks the fields of `shape` that must always be
/// stored.
pub fn of_variant(
    (index, name): (u32, &str),
    shape: &mut Shape,
    sampler: Sampler,
    schemas: &[Value],
) -> Vec<FieldDefault> {
    let mut described = Described::new();
    for (path, field) in schemas.iter().flat_map(|it| outline::defaults(it, name)) {
        let first = described.entry(path).or_insert_with(|| field.clone());
        if first.value != field.value {
            first.value = DefaultValue::Unstable;
        }
    }
    let mut root = Place::root().step(Step::Variant(index));
    root.keys.push(vec![name.to_owned()]);
    let mut found = find(shape, &root, sampler, &described);
    for path in found.iter().flat_map(|field| &field.paths) {
        described.remove(path);
    }
    found.extend(described.into_values());
    found
}

/// The paths of all fields, variants and elements in `shape` and `outline`.
pub(crate) fn paths(shape: &Shape, outline: Option<&Outline>) -> BTreeSet<String> {
    let mut paths: BTreeSet<_> = outline.into_iter().flat_map(Outline::paths).collect();
    Place::root().walk(&mut shape.clone(), &Described::new(), &mut |place, _| {
        paths.extend(place.paths.clone());
    });
    paths
}

fn find(
    shape: &mut Shape,
    root: &Place,
    sampler: Sampler,
    described: &Described,
) -> Vec<FieldDefault> {
    let mut found = Vec::new();
    root.walk(shape, described, &mut |place, shape| {
        let Shape::Struct(fields) = shape else {
            return;
        };
        let required = fields.iter().filter(|field| !field.has_default);
        let required: Vec<_> = required
            .filter_map(|it| it.names.first().cloned())
            .collect();
        for field in fields {
            let paths = place.paths_of(&field.names);
            let stated = paths.iter().find_map(|path| described.get(path));
            let default = (place.sample_default(field, &required, sampler))
                .or_else(|| stated.map(|it| (it.value.clone(), it.is_omitted)));
            field.must_be_stored = !matches!(default, Some((DefaultValue::Value(_), _)));
            found.extend(default.map(|(value, is_omitted)| FieldDefault {
                parents: place.paths.clone(),
                paths,
                shape: field.shape.clone(),
                value,
                is_omitted,
            }));
        }
    });
    found
}

/// One location in a shape, addressed in three ways: by catalog paths, by probe steps and by JSON keys.
#[derive(Clone)]
struct Place {
    paths: Vec<String>,
    steps: Vec<Step>,
    /// The possible JSON keys at each nesting level. An empty list stands for the single item of a sample list or map.
    keys: Vec<Vec<String>>,
}

impl Place {
    fn root() -> Self {
        Self {
            paths: vec![String::new()],
            steps: Vec::new(),
            keys: Vec::new(),
        }
    }

    fn paths_of(&self, names: &[String]) -> Vec<String> {
        let paths = self.paths.iter();
        match names {
            [] => paths.map(|path| format!("{path}[]")).collect(),
            _ => paths
                .flat_map(|path| names.iter().map(|name| join(path, name)))
                .collect(),
        }
    }

    fn step(&self, step: Step) -> Self {
        let mut place = self.clone();
        place.steps.push(step);
        place
    }

    fn child(&self, step: Step, names: &[String]) -> Self {
        let mut place = self.step(step);
        place.paths = self.paths_of(names);
        place.keys.push(names.to_vec());
        place
    }

    fn walk(
        &self,
        shape: &mut Shape,
        described: &Described,
        visit: &mut dyn FnMut(&Self, &mut Shape),
    ) {
        visit(self, shape);
        let mut walk = |place: Self, shape: &mut Shape| place.walk(shape, described, visit);
        let is_tagged = matches!(shape, Shape::Tagged(_));
        match shape {
            Shape::Restricted(restriction) => walk(self.clone(), &mut restriction.shape),
            Shape::Option(inner) => walk(self.step(Step::Inner), inner),
            Shape::List(inner) => walk(self.child(Step::Inner, &[]), inner),
            Shape::Map(key, value) => {
                walk(self.child(Step::Key, &["(key)".to_owned()]), key);
                walk(self.child(Step::Value, &[]), value);
            }
            Shape::Tuple(elements) => {
                for (index, shape) in elements.iter_mut().enumerate() {
                    walk(
                        self.child(Step::Element(index), &[index.to_string()]),
                        shape,
                    );
                }
            }
            Shape::Struct(fields) => {
                for (index, Member { names, shape, .. }) in fields.iter_mut().enumerate() {
                    walk(self.child(Step::Element(index), names), shape);
                }
            }
            Shape::Enum(variants) | Shape::Tagged(variants) => {
                for (index, Member { names, shape, .. }) in (0..).zip(variants) {
                    let mut place = self.child(Step::Variant(index), names);
                    if is_tagged {
                        // In the JSON Schema, a variant's fields may be nested under the enum's `content` field, so
                        // add those paths too.
                        let variant = place.paths.clone();
                        let is_within =
                            |it: &&FieldDefault| it.parents.iter().any(|p| variant.contains(p));
                        let fields = described.values().filter(is_within);
                        place.paths.extend(fields.flat_map(|it| it.paths.clone()));
                    }
                    walk(place, shape);
                }
            }
            _ => {}
        }
    }

    fn locate<'a>(&self, json: &'a mut Value) -> Option<&'a mut serde_json::Map<String, Value>> {
        let found = self.keys.iter().try_fold(json, |json, keys| match json {
            Value::Array(items) => items.get_mut(keys.first().map_or(Ok(0), |it| it.parse()).ok()?),
            Value::Object(fields) => (fields.iter_mut())
                .find_map(|(key, value)| (keys.is_empty() || keys.contains(key)).then_some(value)),
            _ => None,
        });
        found?.as_object_mut()
    }

    /// A field's default, and whether serialization omits it.
    fn sample_default(
        &self,
        field: &Member,
        required: &[String],
        sampler: Sampler,
    ) -> Option<(DefaultValue, bool)> {
        let name = field.names.first().filter(|_| field.has_default)?;
        let probe = || sampler(Input(Source::Probe(&self.steps, required)));
        let written = |(mut json, _)| {
            let fields = self.locate(&mut json)?;
            Some(field.names.iter().find_map(|name| fields.remove(name)))
        };
        let sample = probe()?;
        let first = written(sample.clone())?;
        if (1..EVALUATIONS).any(|_| probe().and_then(written).as_ref() != Some(&first)) {
            return Some((DefaultValue::Unstable, false));
        }
        if let Some(value) = first {
            return Some((DefaultValue::Value(value), false));
        }
        // Serialization omits the field, so its default must be guessed. Set each candidate value explicitly: the one
        // that produces the same sample is the default.
        let value = candidates(&field.shape, &sample.1).find_map(|value| {
            let mut json = sample.0.clone();
            self.locate(&mut json)?.insert(name.clone(), value.clone());
            (sampler(Input(Source::Json(&json)))? == sample).then_some(value)
        });
        Some((
            value.map_or(DefaultValue::Hidden, DefaultValue::Value),
            true,
        ))
    }
}

/// Guesses for an omitted default: empty values, enum variants, and literals from the `Debug` output.
fn candidates(shape: &Shape, debug: &str) -> impl Iterator<Item = Value> {
    let mut values = vec![
        json!(null),
        json!(false),
        json!(0),
        json!(""),
        json!({}),
        json!([]),
    ];
    if let Shape::Enum(variants) = shape {
        values.extend(variants.iter().map(|variant| json!(variant.names.first())));
    }
    let words = debug.split([' ', ',', '(', ')']);
    let words = words.map(|word| word.parse().unwrap_or_else(|_| json!(word)));
    values
        .into_iter()
        .chain(words)
        .chain(debug.split('"').map(Value::from))
}
