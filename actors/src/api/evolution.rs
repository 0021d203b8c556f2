//! Upcasters: convert events stored by earlier releases into their current form.
//!
//! Each event type (a variant of the event enum) has its own version, starting at 1 and stored with
//! every event. When its fields change, the aggregate lists the released shapes and one pure
//! function from each to the next; the last one produces current events. The compiler checks that
//! the chain fits. Every reader of events goes through [`EventSchema::decode`]. An unknown version
//! is an error.
//!
//! Invariant: stored events never change, nor do their sequence numbers and positions. The parts of
//! a split event share both, and a dropped event keeps both.

use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::fmt;
use std::sync::{OnceLock, RwLock};

use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;

use super::aggregate::Aggregate;
use crate::format::codec::{self, CodecError};
use crate::format::payload::{self, Encoding, Unstorable};
use crate::format::record::{RecordView, StoredEvent};
use crate::format::variant;

/// The current form of a stored event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Upcast<E> {
    /// One event.
    One(E),
    /// Several events that replace the stored one.
    Parts(Vec<E>),
    /// The event is dropped, for this reason.
    Dropped(&'static str),
}

impl<E> Upcast<E> {
    /// The resulting events, in order.
    #[must_use]
    pub fn events(&self) -> &[E] {
        match self {
            Self::One(event) => std::slice::from_ref(event),
            Self::Parts(events) => events,
            Self::Dropped(_) => &[],
        }
    }

    /// The resulting events, in order.
    #[must_use]
    pub fn into_events(self) -> Vec<E> {
        match self {
            Self::One(event) => vec![event],
            Self::Parts(events) => events,
            Self::Dropped(_) => Vec::new(),
        }
    }
}

impl<E> From<E> for Upcast<E> {
    fn from(event: E) -> Self {
        Self::One(event)
    }
}

type Decode<T> = Box<dyn Fn(Encoding, &[u8]) -> Result<T, CodecError> + Send + Sync>;
type Show = fn(Encoding, &[u8]) -> Result<Box<RawValue>, String>;

/// An unfinished chain of an event type's versions; `T` is the latest so far. See [`first`].
pub struct Released<T> {
    /// From the stored fields of version n (at place n - 1) to the last shape.
    decoders: Vec<Decode<T>>,
    shows: Vec<Show>,
}

/// Starts a chain with version 1. `T` is a struct with the fields that the variant had, in the same order and
/// with the same serde attributes.
#[must_use]
pub fn first<T: DeserializeOwned + Serialize + 'static>() -> Released<T> {
    Released {
        decoders: vec![Box::new(Encoding::decode::<T>)],
        shows: vec![show::<T>],
    }
}

impl<T> fmt::Debug for Released<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Released({} versions)", self.decoders.len())
    }
}

impl<T: 'static> Released<T> {
    /// Adds the next version, with the fields of `U`; `step` converts the previous version to it.
    #[must_use]
    pub fn then<U: DeserializeOwned + Serialize + 'static>(self, step: fn(T) -> U) -> Released<U> {
        let behind = |decode: Decode<T>| -> Decode<U> {
            Box::new(move |encoding, bytes| Ok(step(decode(encoding, bytes)?)))
        };
        let mut decoders: Vec<Decode<U>> = self.decoders.into_iter().map(behind).collect();
        decoders.push(Box::new(Encoding::decode::<U>));
        let mut shows = self.shows;
        shows.push(show::<U>);
        Released { decoders, shows }
    }

    /// Ends the chain; `step` converts the last old version to the current one.
    #[must_use]
    pub fn now<E, R>(self, step: fn(T) -> R) -> History<E>
    where
        E: 'static,
        R: Into<Upcast<E>> + 'static,
    {
        let behind = |decode: Decode<T>| -> Decode<Upcast<E>> {
            Box::new(move |encoding, bytes| Ok(step(decode(encoding, bytes)?).into()))
        };
        History {
            decoders: self.decoders.into_iter().map(behind).collect(),
            shows: self.shows,
        }
    }
}

fn show<T: DeserializeOwned + Serialize>(
    encoding: Encoding,
    bytes: &[u8],
) -> Result<Box<RawValue>, String> {
    let fields: T = encoding.decode(bytes).map_err(|error| error.to_string())?;
    let json = serde_json::to_string(&fields).map_err(|error| error.to_string())?;
    variant::without_absent(json, &fields).map_err(|error| error.to_string())
}

/// A complete chain: the old versions of an event type, and their conversion to the current one.
pub struct History<E> {
    decoders: Vec<Decode<Upcast<E>>>,
    shows: Vec<Show>,
}

impl<E> fmt::Debug for History<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "History({} versions)", self.decoders.len())
    }
}

/// The upcaster chains of an aggregate's event types.
#[derive(Debug)]
pub struct Upcasters<E> {
    histories: Vec<(&'static str, History<E>)>,
}

impl<E> Default for Upcasters<E> {
    fn default() -> Self {
        Self {
            histories: Vec::new(),
        }
    }
}

impl<E> Upcasters<E> {
    /// Registers the chain of the event type `name`.
    #[must_use]
    pub fn event(mut self, name: &'static str, history: History<E>) -> Self {
        self.histories.push((name, history));
        self
    }
}

/// The payload of a variant that is no longer produced: `NoteAdded(Retired)`. It keeps the variant's index,
/// which is part of the stored bytes. It has no values, so `evolve` needs only `Event::NoteAdded(never) =>
/// match *never {}`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, JsonSchema)]
pub enum Retired {}

impl Serialize for Retired {
    fn serialize<S: Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
        match *self {}
    }
}

impl<'de> Deserialize<'de> for Retired {
    fn deserialize<D: Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
        Err(serde::de::Error::custom("this event type is retired"))
    }
}

/// Why an aggregate's upcasters are invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UpcasterError {
    /// There is no such event type.
    #[error("there are upcasters for `{event}`, which is not an event variant")]
    Unknown {
        /// The event type.
        event: &'static str,
    },
    /// Two chains for one event type.
    #[error("there are two chains of upcasters for `{event}`")]
    Twice {
        /// The event type.
        event: &'static str,
    },
}

/// One event type.
struct EventType<E> {
    name: &'static str,
    history: Option<History<E>>,
}

impl<E> EventType<E> {
    fn version(&self) -> u16 {
        let earlier = self.history.as_ref().map_or(0, |h| h.decoders.len());
        u16::try_from(earlier + 1).unwrap_or(u16::MAX)
    }
}

/// The names, versions and decoders of an aggregate's stored events.
pub struct EventSchema<E> {
    /// In the order of the enum.
    types: Vec<EventType<E>>,
    /// Every type is in its first version.
    is_first: bool,
    problem: Option<UpcasterError>,
}

impl<E> fmt::Debug for EventSchema<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let versions = self.types.iter().map(|t| (t.name, t.version()));
        f.debug_map().entries(versions).finish()
    }
}

impl<E: DeserializeOwned + Serialize + 'static> EventSchema<E> {
    fn new(upcasters: Upcasters<E>) -> Self
    where
        E: JsonSchema,
    {
        let has_upcasters = |name: &str| upcasters.histories.iter().any(|(of, _)| *of == name);
        let event_type = |names: &[&'static str]| {
            let is_primary = |name: &&&str| names.len() == 1 || is_in_schema::<E>(name);
            let name = (names.iter().find(is_primary))
                // A retired variant is not in the schema.
                .or_else(|| names.iter().find(|name| has_upcasters(name)))
                .or(names.first());
            EventType {
                name: name.copied().unwrap_or_default(),
                history: None,
            }
        };
        let variants = variant::names_by_variant::<E>();
        let mut schema = Self {
            types: variants.into_iter().map(event_type).collect(),
            is_first: upcasters.histories.is_empty(),
            problem: None,
        };
        for (event, history) in upcasters.histories {
            let found = schema.types.iter_mut().find(|known| known.name == event);
            let problem = match found {
                None => Some(UpcasterError::Unknown { event }),
                Some(known) => {
                    let before = known.history.replace(history);
                    before.map(|_| UpcasterError::Twice { event })
                }
            };
            schema.problem = schema.problem.or(problem);
        }
        schema
    }

    /// Validates the upcasters.
    ///
    /// # Errors
    /// See [`UpcasterError`].
    pub fn check(&self) -> Result<(), UpcasterError> {
        self.problem.clone().map_or(Ok(()), Err)
    }

    /// The current version of this event type.
    #[must_use]
    pub fn version(&self, name: &str) -> u16 {
        let known = self.types.iter().find(|known| known.name == name);
        known.map_or(1, EventType::version)
    }

    /// The version in which an event is stored.
    #[must_use]
    pub fn version_of(&self, event: &E) -> u16 {
        if self.is_first {
            return 1;
        }
        variant::variant_name(event).map_or(1, |name| self.version(name))
    }

    /// Appends an event in the first encoding that it survives, and returns it as replay will read it.
    pub(crate) fn append(&self, out: &mut Vec<u8>, event: &E) -> Result<E, Unstorable>
    where
        E: fmt::Debug + PartialEq,
    {
        let version = self.version_of(event);
        let read = |bytes: &[u8]| match self.decode(&StoredEvent { version, bytes })? {
            Upcast::One(event) => Ok(event),
            _ => Err(CodecError::decoding("it is taken for an older version")),
        };
        payload::append_event(out, event, read)
    }

    /// A stored event's type, and the encoding and bytes of its fields.
    fn type_of<'e>(
        &self,
        stored: &StoredEvent<'e>,
    ) -> Result<(&EventType<E>, Encoding, &'e [u8]), CodecError> {
        let (encoding, bytes) = Encoding::of(stored.bytes);
        let (tag, fields) = codec::take_borrowed::<u32>(bytes)?;
        let known = usize::try_from(tag)
            .ok()
            .and_then(|tag| self.types.get(tag));
        let known = known.ok_or(CodecError::EventType {
            tag,
            known: self.types.len(),
        })?;
        Ok((known, encoding, fields))
    }

    /// Decodes a stored event and upcasts it to its current form.
    ///
    /// # Errors
    /// Its type, version or shape is unknown.
    pub fn decode(&self, stored: &StoredEvent<'_>) -> Result<Upcast<E>, CodecError> {
        if self.is_first && stored.version == 1 {
            return match payload::decode_variant(stored.bytes) {
                Ok(event) => Ok(Upcast::One(event)),
                // A type that is not known here is told apart from damage.
                Err(error) => Err(self.type_of(stored).err().unwrap_or(error)),
            };
        }
        let (known, encoding, fields) = self.type_of(stored)?;
        let current = known.version();
        if stored.version == current {
            return Ok(Upcast::One(payload::decode_variant(stored.bytes)?));
        }
        let earlier = usize::from(stored.version).checked_sub(1);
        let history = known.history.as_ref();
        let decoder = earlier.and_then(|place| history?.decoders.get(place));
        let Some(decoder) = decoder else {
            return Err(CodecError::SchemaVersion {
                event: known.name,
                found: stored.version,
                known: current,
            });
        };
        decoder(encoding, fields)
    }

    /// A stored event's name and version; `None` for an unknown type.
    #[must_use]
    pub fn identify(&self, stored: &StoredEvent<'_>) -> Option<(&'static str, u16)> {
        let (known, ..) = self.type_of(stored).ok()?;
        Some((known.name, stored.version))
    }

    /// A stored event's name and fields without upcasting, as in the original reply to its command.
    ///
    /// # Errors
    /// The event cannot be decoded.
    pub fn as_stored(
        &self,
        stored: &StoredEvent<'_>,
    ) -> Result<(&'static str, Box<RawValue>), String> {
        let (known, encoding, fields) = self.type_of(stored).map_err(|error| error.to_string())?;
        let earlier = usize::from(stored.version).checked_sub(1);
        let history = known.history.as_ref();
        if let Some(show) = earlier.and_then(|place| history?.shows.get(place)) {
            return Ok((known.name, show(encoding, fields)?));
        }
        let event = self.decode(stored).map_err(|error| error.to_string())?;
        let event = event.events().first().ok_or("it was dropped")?;
        let fields = variant::variant_fields(event, known.name);
        Ok((known.name, fields.map_err(|error| error.to_string())?))
    }

    /// Decodes and upcasts a record's events: one entry per stored event, in order.
    ///
    /// # Errors
    /// An event cannot be decoded.
    pub fn decode_all(&self, view: &RecordView<'_>) -> Result<Vec<Upcast<E>>, CodecError> {
        view.events().map(|event| self.decode(&event?)).collect()
    }
}

/// Whether the enum's JSON Schema has a variant of this name, which it has not of an alias.
fn is_in_schema<E: JsonSchema>(name: &str) -> bool {
    let root = schemars::schema_for!(E).to_value();
    let mut alternatives = root["oneOf"]
        .as_array()
        .into_iter()
        .flatten()
        .chain([&root]);
    alternatives.any(|variant| {
        let mut units = variant["enum"].as_array().into_iter().flatten();
        variant["properties"].get(name).is_some()
            || variant["const"] == name
            || units.any(|unit| unit == name)
    })
}

/// The schemas in use, one for each aggregate type of the program, made when first asked for.
static SCHEMAS: OnceLock<RwLock<HashMap<TypeId, &'static (dyn Any + Send + Sync)>>> =
    OnceLock::new();

/// The event schema of the aggregate type `A`.
#[must_use]
pub fn schema_of<A: Aggregate>() -> &'static EventSchema<A::Event> {
    let schemas = SCHEMAS.get_or_init(RwLock::default);
    let key = TypeId::of::<A>();
    let known = {
        let schemas = schemas.read().unwrap_or_else(|broken| broken.into_inner());
        schemas.get(&key).copied()
    };
    if let Some(known) = known.and_then(|known| known.downcast_ref()) {
        return known;
    }
    // Once for each type in the life of the program; of two that race, one is left unused.
    let made: &'static EventSchema<A::Event> =
        Box::leak(Box::new(EventSchema::new(A::upcasters())));
    let mut schemas = schemas.write().unwrap_or_else(|broken| broken.into_inner());
    schemas.insert(key, made);
    made
}
