//! Encodes and decodes the stored events of one aggregate type, through its upcasters.

use std::fmt;

use bincode::error::DecodeError;
use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::translation::{Translation, TranslationSlot};
use super::{History, OldVersion, Upcast, UpcasterError, Upcasters, mask_newer_build};
use crate::api::aggregate::Aggregate;
use crate::api::per_type;
use crate::format::catalog::{DeclaredEvent, Fields};
use crate::format::codec::{self, CodecError};
use crate::format::payload::{self, Encoding, StoredFields, Unstorable};
use crate::format::record::{RecordView, StoredEvent};
use crate::format::shape::defaults;
use crate::format::shape::{Shape, trace};
use crate::format::variant;
use crate::replay::fold::guarded;
use crate::replay::rules::RuleError;

struct EventType<E> {
    name: &'static str,
    /// The name and its aliases.
    names: &'static [&'static str],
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
    /// Whether every event type is still at version 1.
    has_no_upcasters: bool,
    problem: Option<UpcasterError>,
    accepted: Vec<(&'static str, &'static str)>,
    translation: TranslationSlot,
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
        let event_type = |names: &'static [&'static str]| {
            let is_primary = |name: &&&str| names.len() == 1 || is_in_schema::<E>(name);
            let name = (names.iter().find(is_primary))
                // A retired variant is not in the schema, so use the name under which its upcasters are registered.
                .or_else(|| names.iter().find(|name| has_upcasters(name)))
                .or(names.first());
            EventType {
                name: name.copied().unwrap_or_default(),
                names,
                history: None,
            }
        };
        let variants = variant::names_by_variant::<E>();
        let mut schema = Self {
            types: variants.into_iter().map(event_type).collect(),
            has_no_upcasters: upcasters.histories.is_empty(),
            problem: None,
            accepted: upcasters.accepted,
            translation: TranslationSlot::default(),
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
    #[doc(hidden)]
    pub fn check(&self) -> Result<(), UpcasterError> {
        self.problem.clone().map_or(Ok(()), Err)
    }

    /// The current version of this event type.
    #[doc(hidden)]
    #[must_use]
    pub fn version(&self, name: &str) -> u16 {
        let known = self.types.iter().find(|known| known.name == name);
        known.map_or(1, EventType::version)
    }

    /// The version in which an event is stored.
    #[must_use]
    pub(crate) fn version_of(&self, event: &E) -> u16 {
        if self.has_no_upcasters {
            return 1;
        }
        variant::variant_name(event).map_or(1, |name| self.version(name))
    }

    #[doc(hidden)]
    pub fn translation(&self) -> &TranslationSlot {
        &self.translation
    }

    #[doc(hidden)]
    pub fn accepted(&self) -> &[(&'static str, &'static str)] {
        &self.accepted
    }

    /// Traces the shape of every event version, and the field defaults of old versions.
    #[doc(hidden)]
    pub fn declare(&self) -> Vec<DeclaredEvent> {
        let fields = |shape| Fields {
            shape: match shape {
                // Treat a unit variant as an empty struct, so that it can gain fields later.
                Shape::Unit => Shape::Struct(Vec::new()),
                shape => shape,
            },
            outline: None,
        };
        let declare = |(index, known): (u32, &EventType<E>)| {
            let old = known.history.iter().flat_map(|history| &history.versions);
            // `Retired` deserializes nothing, so its shape is unknown.
            let current = Some(trace::of_variant::<E>(index)).filter(|it| *it != Shape::Unknown);
            let trace = |old: &OldVersion| {
                let mut shape = (old.trace)();
                (defaults::of_struct(&mut shape, old.sampler), shape)
            };
            let (defaults, old): (_, Vec<_>) = old.map(trace).unzip();
            DeclaredEvent {
                name: known.name,
                names: known.names,
                current: current.is_some().then(|| known.version()),
                defaults,
                versions: old.into_iter().chain(current).map(fields).collect(),
            }
        };
        (0..).zip(&self.types).map(declare).collect()
    }

    /// Encodes an event into `out`, in the first encoding that round-trips. Returns the event as replay will read it.
    #[doc(hidden)]
    pub fn append(&self, out: &mut Vec<u8>, event: &E) -> Result<E, Unstorable>
    where
        E: fmt::Debug + PartialEq,
    {
        let (version, start) = (self.version_of(event), out.len());
        let read = |translation: Option<&Translation>, bytes: &[u8]| match self
            .decode_by(translation, &StoredEvent { version, bytes })?
        {
            Upcast::One(event) => Ok(event),
            _ => Err(CodecError::decoding(
                "the event that was just encoded decodes as an older version",
            )),
        };
        let copy = payload::append_event(out, event, |bytes| read(None, bytes))?;
        let Some(translation) = self.translation.for_events() else {
            return Ok(copy);
        };
        let encoded = out.split_off(start);
        for bytes in translation.stored_forms(&encoded, || serde_json::to_value(event).ok()) {
            let again = guarded(|| read(Some(&translation), &bytes).map_err(|e| e.to_string()));
            if let Some(again) = again.ok().filter(|it| payload::is_same_event(&copy, it)) {
                out.extend_from_slice(&bytes);
                return Ok(again);
            }
        }
        Err(Unstorable::in_recorded_shapes::<E>())
    }

    /// A stored event's variant index, type and fields.
    fn type_of<'a>(
        &self,
        translation: Option<&'a Translation>,
        stored: &StoredEvent<'a>,
    ) -> Result<(u32, &EventType<E>, StoredFields<'a>), CodecError> {
        let (encoding, bytes) = Encoding::of(stored.bytes);
        let (tag, bytes) = codec::take_borrowed::<u32>(bytes)?;
        let (index, shape) = match translation {
            Some(translation) => translation.locate(tag, stored.version)?,
            None => (tag, None),
        };
        let known = usize::try_from(index)
            .ok()
            .and_then(|index| self.types.get(index));
        let known = known.ok_or(CodecError::EventType {
            tag,
            known: self.types.len(),
        })?;
        let fields = StoredFields {
            encoding,
            bytes,
            shape,
        };
        Ok((index, known, fields))
    }

    /// Decodes a stored event and upcasts it to its current form.
    ///
    /// # Errors
    /// Its type, version or shape is unknown.
    pub fn decode(&self, stored: &StoredEvent<'_>) -> Result<Upcast<E>, CodecError> {
        let decoded = self.decode_by(self.translation.for_events().as_deref(), stored);
        decoded.map_err(|error| match (&error, self.identify(stored)) {
            (CodecError::Decode(cause), Some((event, version))) => CodecError::decoding(format_args!(
                "`{event}`, version {version}, does not fit the event's type in this binary ({}). If a field's \
                 type or validation was edited, undo that edit, or add an upcaster from the earlier type",
                mask_newer_build(&codec::describe(cause))
            )),
            _ => error,
        })
    }

    /// Like [`Self::decode`], but the error says whether the event is invalid or was written by a newer binary.
    pub(crate) fn read(&self, stored: &StoredEvent<'_>) -> Result<Upcast<E>, RuleError> {
        self.decode(stored).map_err(|error| {
            let is_too_new = match &error {
                CodecError::SchemaVersion { .. } | CodecError::EventType { .. } => true,
                // If this binary does not know the event's tag or version, a newer binary wrote the event.
                CodecError::Decode(DecodeError::OtherString(_)) => self.identify(stored).is_none(),
                _ => false,
            };
            match is_too_new {
                true => RuleError::TooNew(error.to_string()),
                false => error.into(),
            }
        })
    }

    fn decode_by(
        &self,
        translation: Option<&Translation>,
        stored: &StoredEvent<'_>,
    ) -> Result<Upcast<E>, CodecError> {
        if self.has_no_upcasters && stored.version == 1 && translation.is_none() {
            return match payload::decode_variant(stored.bytes) {
                Ok(event) => Ok(Upcast::One(event)),
                // Distinguish an unknown event type from corruption.
                Err(error) => Err(self.type_of(None, stored).err().unwrap_or(error)),
            };
        }
        let (index, known, fields) = self.type_of(translation, stored)?;
        let current = known.version();
        if stored.version == current {
            return Ok(Upcast::One(match translation {
                Some(_) => fields.decode_variant(index)?,
                None => payload::decode_variant(stored.bytes)?,
            }));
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
        decoder(fields)
    }

    /// A stored event's name and version; `None` for an unknown type.
    #[doc(hidden)]
    #[must_use]
    pub fn identify(&self, stored: &StoredEvent<'_>) -> Option<(&'static str, u16)> {
        let translation = self.translation.for_events();
        let (_, known, _) = self.type_of(translation.as_deref(), stored).ok()?;
        Some((known.name, stored.version))
    }

    /// A stored event's name and fields without upcasting, as in the original reply to its command.
    ///
    /// # Errors
    /// The event cannot be decoded.
    #[doc(hidden)]
    pub fn as_stored(
        &self,
        stored: &StoredEvent<'_>,
    ) -> Result<(&'static str, Box<RawValue>), String> {
        let translation = self.translation.for_events();
        let found = self.type_of(translation.as_deref(), stored);
        let (_, known, fields) = found.map_err(|error| error.to_string())?;
        let earlier = usize::from(stored.version).checked_sub(1);
        let history = known.history.as_ref();
        if let Some(old) = earlier.and_then(|place| history?.versions.get(place)) {
            return Ok((known.name, (old.to_json)(fields)?));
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
    #[doc(hidden)]
    pub fn decode_all(&self, view: &RecordView<'_>) -> Result<Vec<Upcast<E>>, CodecError> {
        view.events().map(|event| self.decode(&event?)).collect()
    }
}

/// Whether the enum's JSON Schema has a variant of this name. Schemas omit aliases.
pub(crate) fn is_in_schema<E: JsonSchema>(name: &str) -> bool {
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

/// The event schema of the aggregate type `A`.
#[must_use]
pub fn schema_of<A: Aggregate>() -> &'static EventSchema<A::Event> {
    per_type::cached::<A, _>(|| EventSchema::new(A::upcasters()))
}
