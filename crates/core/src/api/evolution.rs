//! Upcasters: convert events stored by earlier releases into their current form.
//!
//! Each event type (a variant of the event enum) has its own version, starting at 1 and stored with
//! every event. When its fields change, the aggregate lists the released shapes and one pure
//! function from each to the next; the last one produces current events. The compiler checks that
//! the chain fits. Every reader of events goes through [`EventSchema::decode`]. An unknown version
//! is an error.
//!
//! These edits lose nothing, and need no new version: reordering variants or fields, adding a variant, adding a field
//! with a default, and renaming while keeping the old name as an alias. After any other edit without a new version, a
//! node refuses to start.
//!
//! Invariant: stored events never change, nor do their sequence numbers and positions. If an upcaster splits an event,
//! the parts share its sequence number and position. If it drops an event, later events are not renumbered.

mod schema;
#[doc(hidden)]
pub mod translation;

use std::fmt;

use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;

pub(crate) use self::schema::is_in_schema;
pub use self::schema::{EventSchema, schema_of};
use crate::format::codec::CodecError;
use crate::format::payload::StoredFields;
use crate::format::shape::defaults::{self, Sampler};
use crate::format::shape::{Shape, trace};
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

    pub(crate) fn map<T>(self, convert: impl Fn(E) -> T) -> Upcast<T> {
        match self {
            Self::One(event) => Upcast::One(convert(event)),
            Self::Parts(events) => Upcast::Parts(events.into_iter().map(convert).collect()),
            Self::Dropped(reason) => Upcast::Dropped(reason),
        }
    }
}

impl<E> From<E> for Upcast<E> {
    fn from(event: E) -> Self {
        Self::One(event)
    }
}

type Decode<T> = Box<dyn Fn(StoredFields<'_>) -> Result<T, CodecError> + Send + Sync>;

/// The struct of one old version.
#[derive(Clone, Copy)]
struct OldVersion {
    to_json: fn(StoredFields<'_>) -> Result<Box<RawValue>, String>,
    trace: fn() -> Shape,
    sampler: Sampler,
}

impl OldVersion {
    fn of<T: DeserializeOwned + Serialize>() -> Self {
        Self {
            to_json: to_json::<T>,
            trace: trace::of::<T>,
            sampler: |input| defaults::sample::<T>(input, |_| String::new()),
        }
    }
}

/// An unfinished chain of an event type's versions; `T` is the latest so far. See [`first`].
pub struct Released<T> {
    /// Entry n - 1 decodes stored version n and upcasts it to `T`.
    decoders: Vec<Decode<T>>,
    versions: Vec<OldVersion>,
}

/// Starts a chain of upcasters at version 1. `T` is a struct with the fields that the event variant had in that
/// version, in the same order and with the same serde attributes.
#[must_use]
pub fn first<T: DeserializeOwned + Serialize + 'static>() -> Released<T> {
    Released {
        decoders: vec![Box::new(|fields| fields.decode::<T>())],
        versions: vec![OldVersion::of::<T>()],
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
        let with_step =
            |decode: Decode<T>| -> Decode<U> { Box::new(move |fields| Ok(step(decode(fields)?))) };
        let mut decoders: Vec<Decode<U>> = self.decoders.into_iter().map(with_step).collect();
        decoders.push(Box::new(|fields| fields.decode::<U>()));
        let mut versions = self.versions;
        versions.push(OldVersion::of::<U>());
        Released { decoders, versions }
    }

    /// Ends the chain; `step` converts the last old version to the current one.
    #[must_use]
    pub fn now<E, R>(self, step: fn(T) -> R) -> History<E>
    where
        E: 'static,
        R: Into<Upcast<E>> + 'static,
    {
        let with_step = |decode: Decode<T>| -> Decode<Upcast<E>> {
            Box::new(move |fields| Ok(step(decode(fields)?).into()))
        };
        History {
            decoders: self.decoders.into_iter().map(with_step).collect(),
            versions: self.versions,
        }
    }
}

fn to_json<T: DeserializeOwned + Serialize>(
    stored: StoredFields<'_>,
) -> Result<Box<RawValue>, String> {
    let fields: T = stored.decode().map_err(|error| error.to_string())?;
    let json = serde_json::to_string(&fields).map_err(|error| error.to_string())?;
    variant::without_absent(json, &fields).map_err(|error| error.to_string())
}

/// A complete chain: the old versions of an event type, and their conversion to the current one.
pub struct History<E> {
    decoders: Vec<Decode<Upcast<E>>>,
    versions: Vec<OldVersion>,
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
    accepted: Vec<(&'static str, &'static str)>,
}

impl<E> Default for Upcasters<E> {
    fn default() -> Self {
        Self {
            histories: Vec::new(),
            accepted: Vec::new(),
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

    /// Replaces one recorded shape (field layout) of the event type `name` with this binary's, without checking
    /// compatibility. Copy `fingerprint` from the startup error. Use this only if no event with the old shape is
    /// stored, or if this binary reads such events correctly. First stop every binary that writes the old shape. Once
    /// the shape is replaced, this call has no further effect.
    ///
    /// If `fingerprint` identifies a changed field default, only that default is replaced. Stored events without the
    /// field then get the new default.
    #[must_use]
    pub fn accept(mut self, name: &'static str, fingerprint: &'static str) -> Self {
        self.accepted.push((name, fingerprint));
        self
    }
}

/// The payload of an event variant that is no longer produced, as in `NoteAdded(Retired)`. The variant must stay,
/// because stored events find their upcaster by its name. This type has no values, so `evolve` needs only
/// `Event::NoteAdded(never) => match *never {}`.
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
#[doc(hidden)]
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

/// The phrase that identifies the message of a [`RuleError::TooNew`](crate::replay::rules::RuleError::TooNew). Such messages are stored and sent between nodes,
/// so never change it.
#[doc(hidden)]
pub const NEWER_BUILD: &str = "a newer build wrote it";

/// Whether an error message says that an event needs a newer binary. Matches on text, because stored errors and
/// `Failure` do not keep the error's type.
#[doc(hidden)]
#[must_use]
pub fn needs_newer_build(reason: &str) -> bool {
    reason.contains(NEWER_BUILD)
}

/// Alters `text` so that [`needs_newer_build`] cannot match it. Used for errors from domain code, which may quote
/// client input.
#[doc(hidden)]
pub fn mask_newer_build(text: &str) -> String {
    text.replace(NEWER_BUILD, "a-newer-build-wrote-it")
}
