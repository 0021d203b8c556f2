//! A deserializer that follows one path into a type, records what the type requests there, and aborts.
//!
//! No value is needed at the end of the path, so types that validate their input can be traced. Only the
//! values that are read on the way there, such as earlier tuple elements, must be supplied. Each gets a
//! *sample*: candidates are tried until its type accepts one.

use std::alloc::Layout;
use std::any::type_name;
use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::fmt::Display;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use serde::de::{
    self, DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, IntoDeserializer, MapAccess,
    SeqAccess, VariantAccess, Visitor,
};

use super::Shape;
use crate::replay::fold::guarded;

/// Sample strings for common parsed types. Their count is also the most samples tried for any one type.
///
/// Stored shapes record, by index, which samples a type refuses. So never change these strings, nor the
/// samples for numbers and bytes.
const TEXTS: [&str; 14] = [
    "1",
    "a",
    "2000-01-01T00:00:00Z",
    "2000-01-01",
    "2000-01-01T00:00:00",
    "2000-01-01T00:00:00+00:00[UTC]",
    "00:00:00",
    "PT1S",
    "00000000-0000-4000-8000-000000000000",
    "a@example.com",
    "https://example.com/",
    "EUR",
    "",
    "A text with spaces, capitals, punctuation and more than ASCII (ü), longer than a name or a title may be: \
     it has over one hundred and twenty-eight characters.",
];
/// Stops the recursion when an enum's first variant contains the enum.
const MAX_SAMPLE_DEPTH: usize = 16;

/// How many sample values to try for this primitive. Types with the same encoding are told apart by which samples they
/// accept.
pub(super) fn sample_count(shape: &Shape) -> usize {
    match shape {
        Shape::Any | Shape::Unit | Shape::Bool | Shape::Char => 0,
        Shape::String => TEXTS.len(),
        Shape::Bytes => 2,
        _ => 5,
    }
}

/// A step from a shape to a child.
#[derive(Debug, Clone, Copy)]
pub(super) enum Step {
    /// Steps into the content of an option or a list.
    Inner,
    Key,
    Value,
    Element(usize),
    Field(&'static str),
    Variant(u32),
    /// Steps into the content of an adjacently tagged enum. Holds the names of the tag and content fields, and the
    /// variant's index.
    Content([&'static str; 2], u32),
}

/// What a type requests from the deserializer.
#[derive(Debug, Clone)]
pub(super) enum Request {
    Leaf(Shape),
    Option,
    List,
    Map,
    Tuple(usize),
    Struct(&'static [&'static str]),
    Enum(&'static [&'static str]),
}

/// What a probe should find out about the type at the end of its path, besides what that type asks the deserializer
/// for.
#[derive(Debug, Clone, Default)]
pub(super) enum Query {
    #[default]
    Nothing,
    /// Which field or variant has this name?
    Identify(&'static str),
    /// Does the struct deserialize if it is given only these fields?
    Complete(Vec<&'static str>),
    /// Does the type accept the sample with this index?
    Accept(usize),
    /// Build the whole value. The struct at the end of the path gets only these fields, and everything else gets
    /// samples.
    Build(Vec<String>),
}

/// The results of one probe.
#[derive(Debug, Default)]
pub(super) struct Findings {
    pub(super) request: Option<Request>,
    /// The names of the Rust types found at the end of the probe's path. For a newtype, this includes the wrapped
    /// type.
    pub(super) types: Vec<&'static str>,
    /// The Rust type of the field, element or variant's content at the path's end.
    pub(super) declared_type: Option<&'static str>,
    /// The size of that type, in bytes.
    pub(super) declared_size: Option<usize>,
    /// The name and layout of the struct at the path's end, if its `Deserialize` is derived.
    pub(super) derived_struct: Option<(&'static str, Layout)>,
    pub(super) is_accepted: bool,
    /// Identifies a field or variant; equal for all its aliases.
    pub(super) identity: Option<u64>,
    /// The answer to `Query::Complete`. `Err` names the first missing field. `None` means that the type refused a
    /// sample value.
    pub(super) completeness: Option<Result<(), &'static str>>,
}

/// State shared by all probes of one type.
#[derive(Debug, Default)]
pub(super) struct Prober {
    query: Query,
    findings: Findings,
    /// For each Rust type, the index of the sample value that it is given.
    choices: HashMap<&'static str, usize>,
    has_new_choice: bool,
}

/// Runs one type's `Deserialize` on a probe. The path is a runtime value, so each type is compiled only once.
pub(super) type Subject = fn(Probe<'_>);

pub(super) fn subject<T: DeserializeOwned>(probe: Probe<'_>) {
    let _stopped = probe.note_result(T::deserialize(probe));
}

/// Follows `path` into the subject and runs the query there.
pub(super) fn ask(
    prober: &RefCell<Prober>,
    subject: Subject,
    path: &[Step],
    query: Query,
) -> Findings {
    prober.borrow_mut().query = query;
    loop {
        let mode = Mode::Follow(path);
        // A domain's `Deserialize` may panic on a sample.
        let _panicked = guarded(|| {
            subject(Probe { prober, mode });
            Ok(())
        });
        let mut prober = prober.borrow_mut();
        let findings = std::mem::take(&mut prober.findings);
        if !std::mem::take(&mut prober.has_new_choice) {
            return findings;
        }
    }
}

/// Builds a sample `T` in which the struct at `path` is given only `fields`. The steps of `path` must select
/// struct fields by index, not by name.
pub(super) fn build<T: DeserializeOwned>(path: &[Step], fields: &[String]) -> Option<T> {
    let prober = &RefCell::new(Prober {
        query: Query::Build(fields.to_vec()),
        ..Prober::default()
    });
    loop {
        let mode = Mode::Follow(path);
        let built = T::deserialize(Probe { prober, mode }).ok();
        if built.is_some() || !std::mem::take(&mut prober.borrow_mut().has_new_choice) {
            return built;
        }
    }
}

/// The error that aborts a probe. If the type reported a missing field, it holds that field's name.
#[derive(Debug, thiserror::Error)]
#[error("the probe has stopped")]
pub(super) struct Stop(Option<&'static str>);

const STOP: Stop = Stop(None);

impl de::Error for Stop {
    fn custom<T: Display>(_: T) -> Self {
        STOP
    }

    fn missing_field(field: &'static str) -> Self {
        Self(Some(field))
    }
}

#[derive(Debug, Clone, Copy)]
enum Mode<'a> {
    Follow(&'a [Step]),
    Sample {
        choice: usize,
        depth: usize,
    },
    /// Supplies the unit variant with this index.
    Tag(u32),
}

impl Mode<'_> {
    const SAMPLE: Self = Self::Sample {
        choice: 0,
        depth: 0,
    };

    /// The mode for the values nested in a sample value. [`Probe::element`] picks which sample each of them gets.
    fn deeper(self) -> Result<Self, Stop> {
        match self {
            Self::Sample { depth, .. } if depth < MAX_SAMPLE_DEPTH => Ok(Self::Sample {
                choice: 0,
                depth: depth + 1,
            }),
            _ => Err(STOP),
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Probe<'a> {
    prober: &'a RefCell<Prober>,
    mode: Mode<'a>,
}

impl<'a> Probe<'a> {
    fn with(self, mode: Mode<'a>) -> Self {
        Self { mode, ..self }
    }

    fn is_at_end(self) -> bool {
        matches!(self.mode, Mode::Follow([]))
    }

    fn is_building(self) -> bool {
        matches!(self.prober.borrow().query, Query::Build(_))
    }

    fn note_type(self, name: &'static str) -> Self {
        if self.is_at_end() {
            self.prober.borrow_mut().findings.types.push(name);
        }
        self
    }

    /// Records whether the type at the end of the path accepted its sample.
    fn note_result<T>(self, result: Result<T, Stop>) -> Result<T, Stop> {
        if self.is_at_end() {
            let findings = &mut self.prober.borrow_mut().findings;
            findings.declared_type = Some(type_name::<T>());
            findings.declared_size = Some(size_of::<T>());
            findings.is_accepted = result.is_ok();
        }
        result
    }

    /// If the probe is at the end of its path, records what the type asked the deserializer for, and returns the query
    /// to run there.
    fn arrive(self, request: Request) -> Option<Query> {
        let mut prober = self.is_at_end().then(|| self.prober.borrow_mut())?;
        prober.findings.request = Some(request);
        Some(prober.query.clone())
    }

    /// Records that the type asked for this primitive, and returns the index of the sample to supply. Aborts the
    /// probe if no sample is needed.
    fn leaf(self, shape: Shape) -> Result<usize, Stop> {
        match (self.arrive(Request::Leaf(shape)), self.mode) {
            (Some(Query::Accept(choice)), _) | (_, Mode::Sample { choice, .. }) => Ok(choice),
            (_, Mode::Follow(_) | Mode::Tag(_)) => Err(STOP),
        }
    }

    fn number<N: TryFrom<u8>>(self, shape: Shape, min: N, max: N) -> Result<N, Stop> {
        let small = match self.leaf(shape)? {
            3 => return Ok(min),
            4 => return Ok(max),
            choice => [1, 0, 100].get(choice).copied().unwrap_or(2),
        };
        N::try_from(small).map_err(|_| STOP)
    }

    fn text(self, shape: Shape) -> Result<&'static str, Stop> {
        TEXTS.get(self.leaf(shape)?).copied().ok_or(STOP)
    }

    /// Deserializes one nested value. If its type refuses the sample, the next probe tries another sample.
    fn element<'de, S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Stop> {
        let name = type_name::<S::Value>();
        let result = self.note_result(seed.deserialize(self.choose(name)));
        result.inspect_err(|_| self.refused(name))
    }

    fn choose(self, name: &'static str) -> Self {
        let Mode::Sample { depth, .. } = self.mode else {
            return self;
        };
        let choice = self.prober.borrow().choices.get(name).copied().unwrap_or(0);
        self.with(Mode::Sample { choice, depth })
    }

    /// After a sample is rejected, selects the next candidate for the innermost type that still has one.
    fn refused(self, name: &'static str) {
        let prober = &mut *self.prober.borrow_mut();
        if matches!(self.mode, Mode::Sample { .. }) && !prober.has_new_choice {
            let choice = prober.choices.entry(name).or_default();
            prober.has_new_choice = *choice + 1 < TEXTS.len();
            *choice += usize::from(prober.has_new_choice);
        }
    }

    /// Records which field or variant has this name. serde's derived code parses the name into a private enum,
    /// so the result is identified by a hash of that enum's discriminant.
    fn identify<'de, S: DeserializeSeed<'de>>(self, seed: S, name: &str) -> Stop {
        let identifier: Result<_, Stop> = seed.deserialize(name.into_deserializer());
        self.prober.borrow_mut().findings.identity = identifier.ok().map(|identifier| {
            let mut hasher = DefaultHasher::new();
            std::mem::discriminant(&identifier).hash(&mut hasher);
            hasher.finish()
        });
        STOP
    }

    fn items(self, items: impl IntoIterator<Item = (Key<'a>, Mode<'a>)>) -> Items<'a> {
        Items {
            probe: self,
            items: items.into_iter().collect(),
        }
    }

    /// The elements of a tuple or a list, or the fields of a struct in order.
    fn elements(self, len: usize) -> Result<Items<'a>, Stop> {
        let mut modes = match self.mode {
            Mode::Follow([Step::Inner, rest @ ..]) => vec![Mode::Follow(rest)],
            Mode::Follow([Step::Element(index), rest @ ..]) => {
                [vec![Mode::SAMPLE; *index], vec![Mode::Follow(rest)]].concat()
            }
            mode => vec![mode.deeper()?; len],
        };
        if self.is_building() && modes.len() < len {
            modes.resize(len, Mode::SAMPLE);
        }
        Ok(self.items(modes.into_iter().map(|mode| (Key::Probed(mode), mode))))
    }

    fn tuple<'de, V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Stop> {
        self.arrive(Request::Tuple(len));
        visitor.visit_seq(self.elements(len)?)
    }

    fn structure<'de, V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Stop> {
        let query = self.arrive(Request::Struct(fields));
        let items = match (&query, self.mode) {
            (Some(Query::Identify(name)), _) => vec![(Key::Identify(name), Mode::SAMPLE)],
            (Some(Query::Complete(names)), _) => {
                let sample = |name: &&'static str| (Key::Name(name), Mode::SAMPLE);
                names.iter().map(sample).collect()
            }
            (Some(Query::Build(names)), _) => {
                let given = fields
                    .iter()
                    .filter(|it| names.iter().any(|name| name == *it));
                let items = given.map(|name| (Key::Name(name), Mode::SAMPLE));
                return visitor.visit_map(self.items(items));
            }
            (_, Mode::Follow([Step::Field(name), rest @ ..])) => {
                vec![(Key::Name(name), Mode::Follow(rest))]
            }
            (_, Mode::Follow([Step::Content([tag, content], variant), rest @ ..])) => vec![
                (Key::Name(tag), Mode::Tag(*variant)),
                (Key::Name(content), Mode::Follow(rest)),
            ],
            _ => return visitor.visit_seq(self.elements(fields.len())?),
        };
        let visited = visitor.visit_map(self.items(items));
        if matches!(query, Some(Query::Complete(_))) {
            self.prober.borrow_mut().findings.completeness = match &visited {
                Ok(_) => Some(Ok(())),
                Err(Stop(missing)) => missing.map(Err),
            };
        }
        Err(STOP)
    }
}

macro_rules! numbers {
    ($($method:ident $visit:ident $number:ident $shape:ident,)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
            let probe = self.note_type(type_name::<V::Value>());
            visitor.$visit(probe.number(Shape::$shape, $number::MIN, $number::MAX)?)
        }
    )*};
}

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = Stop;

    numbers! {
        deserialize_i8 visit_i8 i8 I8,
        deserialize_i16 visit_i16 i16 I16,
        deserialize_i32 visit_i32 i32 I32,
        deserialize_i64 visit_i64 i64 I64,
        deserialize_i128 visit_i128 i128 I128,
        deserialize_u8 visit_u8 u8 U8,
        deserialize_u16 visit_u16 u16 U16,
        deserialize_u32 visit_u32 u32 U32,
        deserialize_u64 visit_u64 u64 U64,
        deserialize_u128 visit_u128 u128 U128,
        deserialize_f32 visit_f32 f32 F32,
        deserialize_f64 visit_f64 f64 F64,
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        visitor.visit_str(self.text(Shape::Any)?)
    }

    serde::forward_to_deserialize_any! { ignored_any }

    /// Supplies the tag of an adjacently tagged enum, always selecting the first variant.
    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        self.leaf(Shape::Any)?;
        visitor.visit_u64(0)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        visitor.visit_bool(self.leaf(Shape::Bool)? == 0)
    }

    fn deserialize_char<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        self.leaf(Shape::Char)?;
        visitor.visit_char('a')
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        let probe = self.note_type(type_name::<V::Value>());
        visitor.visit_str(probe.text(Shape::String)?)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        self.deserialize_str(visitor)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        let probe = self.note_type(type_name::<V::Value>());
        visitor.visit_bytes(&vec![1; 16 << probe.leaf(Shape::Bytes)?])
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        self.leaf(Shape::Unit)?;
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Stop> {
        self.deserialize_unit(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Stop> {
        visitor.visit_newtype_struct(self.note_type(type_name::<V::Value>()))
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        let probe = self.note_type(type_name::<V::Value>());
        probe.arrive(Request::Option);
        match self.mode {
            Mode::Follow([Step::Inner, rest @ ..]) => {
                let inner = self.with(Mode::Follow(rest));
                inner.note_result(visitor.visit_some(inner))
            }
            Mode::Sample { .. } => visitor.visit_none(),
            Mode::Follow(_) | Mode::Tag(_) => Err(STOP),
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        let probe = self.note_type(type_name::<V::Value>());
        probe.arrive(Request::List);
        let is_retry = matches!(self.mode, Mode::Sample { choice: 1.., .. });
        visitor.visit_seq(self.elements(usize::from(is_retry))?)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Stop> {
        self.note_type(type_name::<V::Value>()).tuple(len, visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Stop> {
        self.deserialize_tuple(len, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        let probe = self.note_type(type_name::<V::Value>());
        probe.arrive(Request::Map);
        let entry = match self.mode {
            Mode::Follow([Step::Key, rest @ ..]) => {
                Some((Key::Probed(Mode::Follow(rest)), Mode::SAMPLE))
            }
            Mode::Follow([Step::Value, rest @ ..]) => {
                Some((Key::Probed(Mode::SAMPLE), Mode::Follow(rest)))
            }
            Mode::Sample { .. } => None,
            Mode::Follow(_) | Mode::Tag(_) => return Err(STOP),
        };
        visitor.visit_map(self.items(entry))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Stop> {
        let probe = self.note_type(type_name::<V::Value>());
        // This is the name that serde's derive macro gives its visitors.
        if probe.is_at_end() && type_name::<V>().contains("::__Visitor") {
            let found = (type_name::<V::Value>(), Layout::new::<V::Value>());
            probe.prober.borrow_mut().findings.derived_struct = Some(found);
        }
        probe.structure(fields, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Stop> {
        let probe = self.note_type(type_name::<V::Value>());
        let (variant, mode) = match (probe.arrive(Request::Enum(variants)), self.mode) {
            (Some(Query::Identify(name)), mode) => (Err(name), mode),
            (_, Mode::Follow([Step::Variant(index), rest @ ..])) => {
                (Ok(*index), Mode::Follow(rest))
            }
            (_, Mode::Tag(index)) => (Ok(index), Mode::SAMPLE),
            (_, Mode::Sample { choice, .. }) => {
                let index = u32::try_from(choice).map_err(|_| STOP)?;
                (Ok(index), self.mode.deeper()?)
            }
            (_, Mode::Follow(_)) => return Err(STOP),
        };
        visitor.visit_enum(Variant(self.with(mode), variant))
    }
}

#[derive(Debug, Clone, Copy)]
enum Key<'a> {
    Name(&'static str),
    Identify(&'static str),
    Probed(Mode<'a>),
}

/// The entries of a map or struct, or the elements of a sequence. `SeqAccess` ignores the keys.
struct Items<'a> {
    probe: Probe<'a>,
    items: VecDeque<(Key<'a>, Mode<'a>)>,
}

impl<'de> SeqAccess<'de> for Items<'_> {
    type Error = Stop;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Stop> {
        let next = self.items.pop_front();
        next.map(|(_, mode)| self.probe.with(mode).element(seed))
            .transpose()
    }
}

impl<'de> MapAccess<'de> for Items<'_> {
    type Error = Stop;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Stop> {
        match self.items.front().map(|(key, _)| *key) {
            None => Ok(None),
            Some(Key::Name(name)) => seed.deserialize(name.into_deserializer()).map(Some),
            Some(Key::Identify(name)) => Err(self.probe.identify(seed, name)),
            Some(Key::Probed(mode)) => self.probe.with(mode).element(seed).map(Some),
        }
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Stop> {
        self.next_element_seed(seed)?.ok_or(STOP)
    }

    /// When the probe targets a map's value, skips the key, so that no valid sample key is needed. This works for most
    /// map types, because they deserialize whole entries.
    fn next_entry_seed<K: DeserializeSeed<'de>, V: DeserializeSeed<'de>>(
        &mut self,
        key: K,
        value: V,
    ) -> Result<Option<(K::Value, V::Value)>, Stop> {
        if let Some((Key::Probed(_), Mode::Follow(_))) = self.items.front()
            && !self.probe.is_building()
        {
            return self.next_value_seed(value).and(Err(STOP));
        }
        let key = self.next_key_seed(key)?;
        key.map(|key| Ok((key, self.next_value_seed(value)?)))
            .transpose()
    }
}

/// Supplies an enum variant: `Ok` selects one by index, and `Err` holds a name whose variant is to be identified.
struct Variant<'a>(Probe<'a>, Result<u32, &'static str>);

impl<'de, 'a> EnumAccess<'de> for Variant<'a> {
    type Error = Stop;
    type Variant = Probe<'a>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Probe<'a>), Stop> {
        match self.1 {
            Ok(index) => {
                let index: de::value::U32Deserializer<Stop> = index.into_deserializer();
                Ok((seed.deserialize(index)?, self.0))
            }
            Err(name) => Err(self.0.identify(seed, name)),
        }
    }
}

/// These methods do not call `note_type`, because a tuple or struct variant has no Rust type of its own.
impl<'de> VariantAccess<'de> for Probe<'_> {
    type Error = Stop;

    fn unit_variant(self) -> Result<(), Stop> {
        self.leaf(Shape::Unit).map(drop)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Stop> {
        self.element(seed)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Stop> {
        self.tuple(len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Stop> {
        self.structure(fields, visitor)
    }
}
