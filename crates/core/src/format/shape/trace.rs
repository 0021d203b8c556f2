//! Discovers a type's serialized structure by probing its `Deserialize` implementation, one nested
//! field or variant at a time.

use std::alloc::Layout;
use std::cell::RefCell;

use serde::de::DeserializeOwned;

use super::probe::{self, Findings, Prober, Query, Request, Step, Subject};
use super::restriction::Restriction;
use super::{Member, Shape};
use crate::api::per_type;

/// Deeper shapes are `Unknown`, which keeps a shape's JSON within `serde_json`'s nesting limit.
const MAX_DEPTH: usize = 36;
/// Limits how many shapes one trace visits; any further ones are `Unknown`. Mutually recursive types can
/// expand enormously.
const MAX_PLACES: usize = 50_000;
/// A name that no field or variant has.
const NO_NAME: &str = "\0";

pub fn of<T: DeserializeOwned>() -> Shape {
    Tracer::new(probe::subject::<T>, Vec::new()).shape()
}

/// The shape of the fields of an enum's variant.
pub(crate) fn of_variant<T: DeserializeOwned>(index: u32) -> Shape {
    Tracer::new(probe::subject::<T>, vec![Step::Variant(index)]).shape()
}

/// What tracing has found out about a type.
pub struct Traced {
    pub shape: Shape,
    /// The structs within it that have a field which serde does not read. If the type is an enum, each comes with the
    /// index of its variant.
    pub(crate) skipping: Vec<(Option<u32>, &'static str)>,
}

/// Traces a type once for the whole process.
pub fn cached<T: DeserializeOwned + 'static>() -> &'static Traced {
    per_type::cached::<T, _>(|| {
        let mut tracer = Tracer::new(probe::subject::<T>, Vec::new());
        Traced {
            shape: tracer.shape(),
            skipping: tracer.skipping,
        }
    })
}

struct Tracer {
    subject: Subject,
    prober: RefCell<Prober>,
    path: Vec<Step>,
    /// The Rust types of the shapes that enclose the one being traced, outermost first.
    ancestors: Vec<Vec<&'static str>>,
    places: usize,
    skipping: Vec<(Option<u32>, &'static str)>,
}

impl Tracer {
    fn new(subject: Subject, path: Vec<Step>) -> Self {
        Self {
            subject,
            prober: RefCell::default(),
            path,
            ancestors: Vec::new(),
            places: 0,
            skipping: Vec::new(),
        }
    }

    fn ask(&self, query: Query) -> Findings {
        probe::ask(&self.prober, self.subject, &self.path, query)
    }

    fn shape(&mut self) -> Shape {
        self.places += 1;
        if self.ancestors.len() >= MAX_DEPTH || self.places > MAX_PLACES {
            return Shape::Unknown;
        }
        let Findings {
            request,
            types,
            derived_struct,
            ..
        } = self.ask(Query::Nothing);
        let is_same = |ancestor: &Vec<&str>| ancestor.iter().any(|name| types.contains(name));
        if let Some(skipped) = self.ancestors.iter().rev().position(is_same) {
            return Shape::Recursive(skipped + 1);
        }
        let rust_type = types.last().copied().unwrap_or_default();
        self.ancestors.push(types);
        let shape = match request.clone() {
            None => Shape::Unknown,
            Some(Request::Leaf(shape)) => self.primitive(shape, rust_type),
            Some(Request::Option) => Shape::Option(self.below(Step::Inner).into()),
            Some(Request::List) => {
                Restriction::of_list(Shape::List(self.below(Step::Inner).into()), rust_type)
            }
            Some(Request::Map) => match self.below(Step::Key) {
                // A struct with a flattened field looks like a map whose keys have the shape `Any`.
                Shape::Any => Shape::Any,
                key => Shape::Map(key.into(), self.below(Step::Value).into()),
            },
            Some(Request::Tuple(len)) => self.tuple(len),
            Some(Request::Struct(names)) => self.structure(names),
            Some(Request::Enum(names)) => {
                let variants = (0..).zip(self.group(names));
                let variant = |(index, names)| member(names, self.below(Step::Variant(index)));
                Shape::Enum(variants.map(variant).collect())
            }
        };
        if let (Some((name, layout)), Some(Request::Struct(names))) = (derived_struct, request)
            && !is_adjacently_tagged(&shape)
            && self.has_unread_bytes(names, layout)
        {
            let variant = match self.path.first() {
                Some(Step::Variant(index)) => Some(*index),
                _ => None,
            };
            self.skipping.push((variant, name));
        }
        self.ancestors.pop();
        shape
    }

    /// Whether a struct is larger than the fields that serde reads. Nothing else shows a `#[serde(skip)]`. The compiler
    /// orders fields so that all padding is at the end, where a small skipped field can hide.
    fn has_unread_bytes(&mut self, names: &'static [&'static str], layout: Layout) -> bool {
        let sizes = self.group(names).into_iter().map(|names| {
            self.path.push(Step::Field(names.first()?));
            let size = self.ask(Query::Nothing).declared_size;
            self.path.pop();
            size
        });
        let read = sizes.sum::<Option<usize>>();
        read.is_some_and(|read| read.next_multiple_of(layout.align()) < layout.size())
    }

    fn below(&mut self, step: Step) -> Shape {
        self.path.push(step);
        let shape = self.shape();
        self.path.pop();
        shape
    }

    fn primitive(&self, shape: Shape, rust_type: &str) -> Shape {
        let samples = 0..probe::sample_count(&shape);
        let refused = samples.filter(|sample| !self.ask(Query::Accept(*sample)).is_accepted);
        let refused = refused.fold(0, |bits, sample| bits | (1 << sample));
        Restriction::of_primitive(shape, rust_type, refused)
    }

    fn field(&mut self, names: &[&'static str]) -> Member {
        let name = names.first().copied().unwrap_or_default();
        self.path.push(Step::Field(name));
        let mut field = member(names, self.shape());
        if field.shape.is_opaque() {
            field.opaque_type = self.ask(Query::Nothing).declared_type;
        }
        self.path.pop();
        field
    }

    fn tuple(&mut self, len: usize) -> Shape {
        let elements = (0..len).map(|index| self.below(Step::Element(index)));
        Shape::Tuple(elements.collect())
    }

    fn structure(&mut self, names: &'static [&'static str]) -> Shape {
        // A hand-written `Deserialize` may read its fields only by position, not by name. Treat it as a tuple.
        if names
            .first()
            .is_some_and(|name| self.identify(name).is_none())
        {
            return self.tuple(names.len());
        }
        let groups = self.group(names);
        let mut fields: Vec<Member> = groups.iter().map(|names| self.field(names)).collect();
        if let Some(variants) = self.tagged(names, &fields) {
            return Shape::Tagged(variants);
        }
        self.find_defaults(&mut fields);
        Shape::Struct(fields)
    }

    /// serde presents an adjacently tagged enum as a struct with a tag field and a content field. Returns the
    /// variants if `fields` are such a pair and at least one variant can be traced.
    fn tagged(&mut self, names: &[&'static str], fields: &[Member]) -> Option<Vec<Member>> {
        let (names, [tag, content]) = (names.try_into().ok()?, fields) else {
            return None;
        };
        let (Shape::Enum(tags), Shape::Any) = (&tag.shape, &content.shape) else {
            return None;
        };
        let variant = |(index, tag): (u32, &Member)| Member {
            shape: self.below(Step::Content(names, index)),
            ..tag.clone()
        };
        let variants: Vec<Member> = (0..).zip(tags).map(variant).collect();
        let is_typed = |variant: &Member| !matches!(variant.shape, Shape::Any | Shape::Unknown);
        variants.iter().any(is_typed).then_some(variants)
    }

    /// Finds the fields with defaults, by supplying missing fields one by one until the struct
    /// deserializes.
    fn find_defaults(&self, fields: &mut [Member]) {
        let mut required = Vec::new();
        let is_complete = loop {
            match self.ask(Query::Complete(required.clone())).completeness {
                Some(Err(missing)) if !required.contains(&missing) => required.push(missing),
                completeness => break completeness == Some(Ok(())),
            }
        };
        for field in fields {
            let is_required = field.names.iter().any(|name| required.contains(&&**name));
            let is_option = matches!(field.shape, Shape::Option(_));
            field.has_default = !is_required && (is_complete || is_option);
        }
    }

    fn identify(&self, name: &'static str) -> Option<u64> {
        self.ask(Query::Identify(name)).identity
    }

    /// Groups the names by field or variant. serde lists aliases consecutively.
    fn group(&self, names: &'static [&'static str]) -> Vec<&'static [&'static str]> {
        let identities: Vec<_> = names.iter().map(|name| self.identify(name)).collect();
        // Aliases can be detected only if `Deserialize` parses names into an enum, as derived code does. Otherwise,
        // each name gets its own group.
        let unknown = self.identify(NO_NAME);
        if identities.iter().all(|identity| *identity == unknown) {
            return names.chunks(1).collect();
        }
        let mut rest = names;
        let runs = identities.chunk_by(|a, b| a.is_some() && a == b);
        runs.filter_map(|run| rest.split_off(..run.len())).collect()
    }
}

/// Whether this is an adjacently tagged enum, which serde presents as a struct.
fn is_adjacently_tagged(shape: &Shape) -> bool {
    match shape {
        Shape::Struct(fields) if let [tag, content] = &fields[..] => {
            matches!((&tag.shape, &content.shape), (Shape::Enum(_), Shape::Any))
        }
        shape => matches!(shape, Shape::Tagged(_)),
    }
}

fn member(names: &[&str], shape: Shape) -> Member {
    Member {
        names: names.iter().map(|name| (*name).to_owned()).collect(),
        shape,
        has_default: false,
        must_be_stored: false,
        opaque_type: None,
    }
}
